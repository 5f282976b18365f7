// One service: each of its servers, and the buttons that take one out and back.
import {get, orElse, path, send, traffic} from '../api.js';
import {sparkline} from '../chart.js';
import {h} from '../element.js';
import {figures} from '../figures.js';
import {bare, partsView} from '../flow.js';
import {icon, serverState} from '../icons.js';
import {errorsOf, rateOf, tableHead} from '../columns.js';
import {faults, load as object, optionsOf, partsOf, serversOf, serviceState, source, usedBy, writable} from '../objects.js';
import {remove} from '../remove.js';
import {ago, isolate, name, number, written} from '../text.js';
import {dialog, everywhere, withToken} from '../token.js';
import {refresh, toast} from '../ui.js';

/** Servers that are shown and asked about. */
const SHOWN = 100;

export const title = at => at.name;

/** A service that is made of others, as far as it is told whether each has a server left. */
const tree = async (at, part) => {
  const service = await orElse(get(`${at.protocol}/services/${path(part.name)}`), null);
  const servers = service && serversOf(service);
  return {name: part.name, type: servers?.length ? 'loadbalancer' : 'internal', servers: servers?.length ? servers.map(one => ({url: one.server, up: one.healthy, state: one.state})) : undefined};
};

export const load = async at => {
  const service = await object(at, 'services');
  const parts = partsOf(service);
  const [servers, trees] = await Promise.all([parts.length ? [] : orElse(get('servers', {service: service.name, per_page: SHOWN}), serversOf(service)),
    Promise.all(parts.slice(0, 8).map(one => tree(at, one)))]);
  if (at.protocol !== 'http') return {service, servers, parts, trees, rates: {}};
  const [all, rates] = await Promise.all([traffic('service', [service.name], 120), traffic('server', servers.map(one => one.server), 30, service.name)]);
  return {service, servers, parts, trees, rates, series: all[service.name]};
};

const WORDS = {ok: 'ready', warn: 'fails', bad: 'fails', drain: 'drains', down: 'taken down'};
const TOLD = {ready: 'is back in rotation', drain: 'gets no new sessions', down: 'is taken down'};
const ACTS = {ok: [['drain', 'Drain']], warn: [['drain', 'Drain'], ['down', 'Take down']], bad: [['down', 'Take down']], drain: [['ready', 'Put back'], ['down', 'Take down']], down: [['ready', 'Put back']]};

/** Asks first where nobody would be left to take requests. */
const rule = (service, {server}, state) => withToken(async () => {
  const call = `servers/${path(service.name, server)}/state`;
  if (state !== 'ready') {
    const {warnings = []} = await send('PUT', call, state, {dryRun: true});
    if (warnings.length && !await dialog('Are you sure?', warnings.map(one => h('p', {}, isolate(one))), [['', 'Cancel'], ['on', state === 'drain' ? 'Drain it' : 'Take it down', 'main']])) return;
  }
  const done = await send('PUT', call, state, {wait: 'all'});
  toast(`${bare(server)} ${TOLD[state]}${everywhere(done)}.`);
  refresh();
});

const says = server => {
  const state = serverState(server);
  if (server.configured === false) return 'not configured any more';
  if (state === 'drain') return server.sessions > 0 ? `no new sessions, ${number(server.sessions)} to go` : ['no new sessions', server.since && [', ', ago(server.since)]];
  if (state !== 'down' && server.failingAt) return ['at ', isolate(server.failingAt.join(', ')), server.healthy ? '; it responds to this peer' : server.check && [': ', isolate(server.check)]];
  if (state !== 'down' && server.requestsFail?.message) return isolate(server.requestsFail.message);
  return state === 'down' ? ['by ', isolate(server.by ?? 'an unknown user'), ', ', ago(server.since)] : isolate(server.check ?? 'not checked');
};

const row = (service, server, series) => h('tr', {},
  h('th', {scope: 'row'}, h('span', {class: 'server'}, icon(serverState(server), ''), isolate(bare(server.server)))),
  h('td', {class: 'says'}, h('b', {}, WORDS[serverState(server)]), ' ', h('span', {class: 'hint'}, server.via && ['via ', isolate(server.via), ', '], says(server))),
  h('td', {class: 'line'}, series && sparkline(series)), h('td', {class: 'number', 'data-title': 'req/s'}, series ? rateOf(series) : '–'),
  h('td', {class: 'number', 'data-title': 'errors'}, series ? errorsOf(series) : '–'),
  h('td', {class: 'number', 'data-title': 'p99 ms'}, series?.rate.at(-1) > 0 ? number(series.p99) : '–'),
  h('td', {class: 'number', 'data-title': 'sessions'}, server.sessions === undefined ? '–' : number(server.sessions)),
  h('td', {class: 'acts'}, ACTS[serverState(server)].map(([state, text]) =>
    h('button', {onclick: () => rule(service, server, state), 'aria-label': `${text} ${server.server}`}, text))));

const servers = (service, all, rates) => h('section', {}, h('h2', {class: 'unseen'}, 'Servers'), h('table', {class: 'server-table'},
  tableHead({Server: '', State: '', 'Last hour': '', 'req/s': 'number', Errors: 'number', 'p99 ms': 'number', Sessions: 'number'}, h('td')),
  h('tbody', {}, all.map(server => row(service, server, rates[server.server])))));

export const view = ({service, servers: all, parts, trees, rates, series}, at) => [
  h('div', {class: 'tools'}, h('h1', {}, icon(serviceState(service), serviceState(service)), ' ', name(service.name), service.type && h('span', {class: 'tag'}, service.type)),
    writable(service, at, 'services', remove)),
  faults(service, 'Routers that use it are disabled, too.'),
  parts.length > 0 && h('ol', {class: 'flow parts', 'aria-label': 'Child services'}, h('li', {class: 'stop'}, h('p', {class: 'label'}, service.type), h('b', {}, name(service.name))),
    partsView(parts, {...at, provider: service.provider}, trees)),
  all.length > 0 && servers(service, all, rates),
  service.loadBalancer && !all.length && h('p', {class: 'notice'}, 'It has no servers: its requests get 503.'),
  series && figures(series),
  h('div', {class: 'halves'}, usedBy(service, at),
    h('section', {}, h('h2', {}, 'Active configuration'), h('pre', {class: 'source-text'}, written(optionsOf(service)))),
    h('section', {}, h('h2', {}, 'Source'), source(service))),
].flat().filter(Boolean);
