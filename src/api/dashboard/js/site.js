// From a domain, a server and "HTTPS" to the objects of a site that works.
import {get, orElse, path, send} from './api.js';
import {stored} from './save.js';

const NOOP = 'noop@internal';

/** @typedef {{name: string, address: string, asDefault?: boolean, http?: {redirections?: object, tls?: object}}} EntryPoint */

/** @param {EntryPoint} entryPoint */
const portOf = ({address}) => Number(address.match(/:(\d+)(\/tcp)?$/i)?.[1] ?? 0);

/** The entry point for HTTPS, or for plain HTTP: by its usual port, else by its usual name. @param {EntryPoint[]} all @param {boolean} secure */
export const entryPointFor = (all, secure) => all.find(one => portOf(one) === (secure ? 443 : 80))
  ?? all.find(one => (secure ? ['websecure', 'https'] : ['web', 'http']).includes(one.name));

/** The host of a domain or URL as people type it. Anything else stays as it is, for the peer to judge. @param {string} word */
export const hostOf = word => word.includes('*') ? word : URL.parse(word.includes('://') ? word : `http://${word}`)?.hostname || word;

/** @param {string[]} hosts */
export const ruleFor = hosts => hosts.map(host => `Host(\`${host}\`)`).join(' || ');

/** The URL of a server that is written as `http://app:3000`, `app:3000` or `10.0.0.5`; nothing for the name of a service. @param {string} word */
export const serverUrl = word => word.includes('://') ? word : /^[^@]+:\d+(\/.*)?$|^[\d.]+\.\d+$/.test(word) ? `http://${word}` : undefined;

/** The entry points of a router that lists `names`; with none, those that have `asDefault`, or else all. @param {string[]} names @param {EntryPoint[]} all */
export const entryPointsOf = (names, all) => names.length ? all.filter(one => names.includes(one.name))
  : all.some(one => one.asDefault) ? all.filter(one => one.asDefault) : all.filter(one => one.name !== 'traefik');

/** The `tls` that a router without its own gets from its entry points, if each of them has one. */
export const inheritedTls = (names, all) => {
  const each = entryPointsOf(names, all).map(one => one.http?.tls);
  return each.every(Boolean) ? each[0] : undefined;
};

export const loadEntryPoints = async () => (await orElse(get('entrypoints', {per_page: 1000}), [])).filter(one => !one.address.endsWith('/udp'));

/** Whether no router but this one, or an entry point's copy of it, uses the object of the same name. */
const isUsedOnlyBy = async (kind, name, all) => {
  const found = await orElse(get(`http/${kind}/${path(`${name}@cluster`)}`), null);
  const own = [name, ...all.map(one => `${one.name}-${name}`)].map(one => `${one}@cluster`);
  return Boolean(found) && (found.usedBy ?? []).every(user => own.includes(user));
};

/** `NAME-redirect` leads from plain HTTP to the site. It comes with HTTPS unless the entry point redirects, follows the rule, and goes with HTTPS. */
const redirectChanges = async (name, before, after, all) => {
  const own = `${name}-redirect`;
  const [was, is] = [before, after].map(one => one && (one.tls ?? inheritedTls(one.entryPoints ?? [], all)));
  if (!was && !is) return {};
  const [{body: router}, {body: middleware}] = await Promise.all(['routers', 'middlewares'].map(kind => stored(`http/${kind}/${path(own)}`)));
  if (router?.service === NOOP && String(router.middlewares) === own && middleware?.redirectScheme) {
    if (is) return after.rule === before?.rule ? {} : {routers: {[own]: {rule: after.rule}}};
    return {routers: {[own]: null}, ...await isUsedOnlyBy('middlewares', own, all) && {middlewares: {[own]: null}}};
  }
  const [plain, secure] = [false, true].map(one => entryPointFor(all, one));
  if (was || router || middleware || !plain || !secure || plain.http?.redirections) return {};
  const port = [0, 443].includes(portOf(secure)) ? undefined : String(portOf(secure));
  return {
    routers: {[own]: {rule: after.rule, entryPoints: [plain.name], middlewares: [own], service: NOOP}},
    middlewares: {[own]: {redirectScheme: {scheme: 'https', port, permanent: true}}},
  };
};

/**
 * The merge patch of `http` for the objects that belong to a router: its redirect, and its service of the same name once nothing uses that.
 * @param {string} name @param {?object} before @param {?object} after `null` if it is removed. @param {EntryPoint[]} all
 */
export const companions = async (name, before, after, all) => {
  const [used, uses] = [before, after].map(one => [name, `${name}@cluster`].includes(one?.service));
  const changes = await redirectChanges(name, before, after, all);
  if (!used || uses || !await isUsedOnlyBy('services', name, all)) return changes;
  // Services and middlewares can refer to it too, which `usedBy` does not list.
  const services = {[name]: null};
  const isFree = await orElse(send('PATCH', 'config', {http: {routers: {[name]: null}, services}}, {dryRun: true}), null);
  return isFree && !isFree.warnings?.some(text => text.includes(`${name}@cluster`)) ? {...changes, services} : changes;
};
