// The way of a request, drawn: entry point, router, middlewares, service, and what each server gets of it.
import {DRAWN, h, s} from './element.js';
import {isFailing} from './failing.js';
import {badge, icon, serverState} from './icons.js';
import {howOf, kindAt, partsOf, serversOf} from './objects.js';
import {days, isolate, link, name, shortName, plural, qualified, rate, rule} from './text.js';

const SHOWN = 8;
const stop = (title, ...content) => h('li', {class: 'stop'}, h('p', {class: 'label'}, title), content);
export const bare = url => url.replace(/^\w+:\/\//, '');

const entry = ({entryPoint, certificate}, more, served) => stop('Entry point', h('b', {}, isolate(entryPoint.name)), h('p', {}, isolate(entryPoint.address ?? '')),
  more > 0 && h('p', {}, `and ${more} more`),
  served && served.state !== 'valid' ? h('p', {}, badge('warn', `TLS, ${served.state === 'none' ? 'no' : served.state} certificate`))
    : certificate?.notAfter && h('p', {}, h('a', {href: `#/certificates?search=${encodeURIComponent(certificate.names[0])}`}, 'TLS'), served && `, ${plural(Math.round(days(served.notAfter)), 'day')} left`));

const passes = ({middlewares}, at) => middlewares.length > 0 && stop('Middlewares', h('ol', {}, middlewares.map(one =>
  h('li', {}, link(kindAt(at, 'middlewares'), one.name, {}, isolate(one.name.split('@')[0])), one.type && h('small', {}, one.type)))));

/** As thick as the part of the requests that each gets. */
const fan = parts => {
  const middle = parts.length * 20;
  return s('svg', {class: 'fan', viewBox: `0 0 48 ${parts.length * 40}`, width: '3rem', height: `${parts.length * 2.5}rem`, ...DRAWN},
    parts.map((part, at) => s('path', {class: part > 0 ? '' : 'idle', 'stroke-width': part > 0 ? 1.5 + 9 * part : 1.5,
      d: `M0 ${middle}C28 ${middle} 20 ${at * 40 + 20} 48 ${at * 40 + 20}`})));
};
const ends = (label, parts, rows, more) => h('li', {class: 'ends'}, fan(parts), h('ul', {'aria-label': label}, rows),
  more > 0 && h('p', {class: 'hint'}, `and ${more} more`));

const WORDS = {ok: 'ready', bad: 'fails', drain: 'drains', down: 'taken down'};
const servers = ({name: service, servers: all, omitted = 0}, rates) => {
  const shown = all.slice(0, SHOWN);
  const measured = rates && shown.some(one => rates[one.url]);
  const now = shown.map(one => measured ? rates[one.url]?.rate.at(-1) ?? 0 : one.up && one.state === 'ready' ? 1 : 0);
  const sum = now.reduce((one, other) => one + other, 0) || 1;
  return ends('Servers', now.map(one => one / sum), shown.map((one, at) => {
    const state = serverState({...one, healthy: one.up, requestsFail: isFailing('services', service, one.url)});
    return h('li', {}, icon(state, WORDS[state]), h('span', {}, isolate(bare(one.url)), one.via && [' via ', isolate(one.via)]), measured && h('small', {}, `${rate(now[at])}/s`));
  }), all.length - shown.length + omitted);
};

/** Whether any server below can take a request; services of the program itself always can. */
const isUp = ({servers, services, type}) => services ? services.some(isUp) : servers ? servers.some(one => one.up && one.state === 'ready') : type === 'internal';

/** @param {{name: string, share: number, text: string}[]} parts @param {object[]} [trees] What is known of each. */
export const partsView = (parts, at, trees = []) => ends('Services', parts.slice(0, SHOWN).map(one => one.share), parts.slice(0, SHOWN).map(one => {
  const tree = trees.find(other => other.name === one.name);
  const state = tree ? isUp(tree) ? 'ok' : 'bad' : 'ok';
  return h('li', {}, icon(state, state === 'ok' ? 'ready' : 'no server left'), link(kindAt(at, 'services'), one.name, {}, shortName(one.name, at.provider)), h('small', {}, one.text));
}), parts.length - SHOWN);

const about = ({type, servers, services, omitted = 0}) => servers?.length ? plural(servers.length + omitted, 'server') : services ? howOf(type) : type ? howOf(type) : 'does not exist';

/** What a router tells of its way, where the API does not follow it: layer 4. */
export const flowOf = (router, service) => ({entryPoint: {name: (router.using ?? router.entryPoints ?? ['none'])[0]},
  middlewares: (router.middlewares ?? []).map(one => ({name: qualified(one, router.provider)})),
  service: {name: qualified(router.service ?? '', router.provider), type: service?.type,
    servers: service && serversOf(service).map(one => ({url: one.server, up: one.healthy, state: one.state}))}});

/**
 * @param {{entryPoint: object, certificate?: object, middlewares: object[], service: object}} flow
 * @param {{protocol: string}} at
 * @param {{rates?: Record<string, import('./api.js').Series>, service?: object, through?: object[], site?: object}} [more] Rates by server; the service's options, for those that are made of others;
 *   routers that stand above this one; the health of its host.
 */
export const flowView = (flow, router, at, {rates, service, through = [], site} = {}) => {
  const provider = router.name.split('@').at(-1);
  const {service: end} = flow;
  const parts = service ? partsOf(service) : (end?.services ?? []).map(one => ({name: one.name, share: 1 / end.services.length, text: ''}));
  return h('ol', {class: 'flow', 'aria-label': 'Request path'},
    entry(flow, (router.using?.length ?? 1) - 1, site?.certificate),
    through.map(one => stop('Parent router', h('p', {}, link(kindAt(at, 'routers'), one.name)), h('p', {}, rule(one.rule)))),
    stop('Router', h('p', {}, router.rule ? rule(router.rule) : 'everything'), h('p', {}, `priority ${router.priorityStr ?? router.priority ?? 0}`)), passes(flow, at),
    !end ? stop('Routers', h('p', {}, 'its child routers')) : stop('Service', end.type === 'internal' ? h('b', {}, name(end.name))
      : link(kindAt(at, 'services'), end.name, {}, shortName(end.name, provider)), h('p', {}, about(end))),
    parts.length > 0 ? partsView(parts, {...at, provider}, end?.services) : end?.servers?.length > 0 && servers(end, rates));
};
