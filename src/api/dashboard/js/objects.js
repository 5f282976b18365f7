// What the API tells of routers, services and middlewares, as pages need it.
import {get, path} from './api.js';
import {h} from './element.js';
import {isFailing} from './failing.js';
import {badge, icon, objectState, serverState} from './icons.js';
import {siteIcon} from './site-health.js';
import {isolate, link, name, number, providerOf, qualified} from './text.js';

/** What became of an object; all else is its options. */
const TOLD = ['name', 'provider', 'type', 'status', 'using', 'error', 'priorityStr', 'usedBy', 'serverStatus', 'serverState', 'flow', 'source'];
export const optionsOf = object => Object.fromEntries(Object.entries(object).filter(([key]) => !TOLD.includes(key)));

/** @typedef {{server: string, state: 'ready'|'drain'|'down', healthy: boolean}} Server */
/** The servers of a service, as lists and details tell them. @returns {Server[]} */
export const serversOf = ({name: service, loadBalancer, serverStatus = {}, serverState = {}}) => (loadBalancer?.servers ?? []).map(({url, address, owner}) => {
  const server = (url ?? address) + (owner?.peers?.length ? `#${owner.peers[0]}` : '');
  return {server, state: serverState[server] ?? 'ready', healthy: serverStatus[server] !== 'DOWN' || server in serverState, requestsFail: isFailing('services', service, server)};
});

/** Some servers that fail are a warning, none that is left stops requests. */
export const serviceState = service => {
  const states = serversOf(service).map(serverState);
  if (!states.length || service.status === 'disabled') return objectState(service);
  return !states.some(one => one === 'ok' || one === 'drain') ? 'bad' : states.includes('bad') ? 'warn' : objectState(service);
};

/** The mark of a middleware, or of a router with the worst of its sites. */
export const stateIcon = (object, at, kind, site) => site?.faults.length ? siteIcon(site)
  : at.protocol === 'http' && isFailing(kind, object.name) ? icon('bad', 'its requests fail') : icon(objectState(object), object.status);

const shares = services => {
  const sum = services.reduce((all, one) => all + (one.weight ?? 1), 0) || 1;
  return services.map(one => ({name: one.name, share: (one.weight ?? 1) / sum, text: `${number(100 * (one.weight ?? 1) / sum)} %`}));
};
/** Services that are made of others: which, and how much each gets. @returns {{name: string, share: number, text: string}[]} */
export const partsOf = service => {
  const {weighted, highestRandomWeight, mirroring, failover} = service;
  const parts = weighted || highestRandomWeight ? shares((weighted ?? highestRandomWeight).services ?? [])
    : mirroring ? [{name: mirroring.service, share: 1, text: 'answers'},
      ...(mirroring.mirrors ?? []).map(one => ({name: one.name, share: (one.percent ?? 0) / 100, text: `copies of ${one.percent ?? 0} %`}))]
      : failover ? [{name: failover.service, share: 1, text: 'while it is healthy'}, {name: failover.fallback, share: 0, text: 'if it is not'}] : [];
  return parts.filter(one => one.name).map(one => ({...one, name: qualified(one.name, service.provider)}));
};

const HOW = {ai: 'AI gateway', weighted: 'splits requests', highestrandomweight: 'splits clients', mirroring: 'copies requests', failover: 'has a fallback', internal: 'built in', missing: 'does not exist'};
export const howOf = type => HOW[type] ?? type;

/** `tcp/services`; HTTP goes without saying. */
export const kindAt = ({protocol}, kind) => protocol === 'http' ? kind : `${protocol}/${kind}`;
/** @param {import('./app.js').Place} at */
export const load = (at, kind) => get(`${at.protocol}/${kind}/${path(at.name)}`, {withSource: true});

/** Beside the title of an object that the cluster keeps. */
export const writable = (object, at, kind, remove) => object.provider === 'cluster' && [
  h('a', {class: 'button', href: kind === 'routers' && at.protocol === 'http' ? `#/edit/${encodeURIComponent(object.name)}`
    : `#/write/${path(at.protocol, kind, object.name.replace(/@cluster$/, ''))}`}, 'Edit'),
  h('button', {onclick: () => remove(`${at.protocol}/${kind}/${path(object.name.replace(/@cluster$/, ''))}`)}, 'Remove')];

export const faults = (object, then) => (object.error ?? []).map(text => h('p', {class: 'notice'}, badge(object.status === 'warning' ? 'warn' : 'bad', isolate(text)), object.status === 'disabled' && then));

export const usedBy = (object, at, kind = 'routers') => h('section', {}, h('h2', {}, 'Used by', h('span', {class: 'count'}, number(object.usedBy?.length ?? 0))),
  h('ul', {class: 'plain-list'}, (object.usedBy ?? []).slice(0, 50).map(one => h('li', {}, link(kindAt(at, kind), one, {}, name(one))))),
  object.usedBy?.length > 50 && h('p', {class: 'hint'}, `and ${number(object.usedBy.length - 50)} more`));

export const source = ({name, source}) => source?.file ? [h('p', {}, h('code', {}, isolate(source.file), source.line > 0 && `:${source.line}`)),
  h('p', {class: 'hint'}, 'Change it there; all peers pick up the change.')]
  : h('p', {}, {cluster: 'In the cluster. It can be changed here.', internal: 'It is built in.'}[providerOf(name)]
    ?? `By the provider ${providerOf(name)}. Change it there.`);
