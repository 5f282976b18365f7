// The routers, authenticators and servers that fail most of their requests, according to the last summary.

let failing = new Set();

/** @param {string} kind @param {string} name @param {?string} [server] */
const key = (kind, name, server) => JSON.stringify([kind, name, (server ?? '').replace(/\/\/[^/]*@/, '//').replace(/\?.*/, '')]);

/** @param {{kind: string, name: string, server: ?string}[]} [all] */
export const setFailing = (all = []) => { failing = new Set(all.map(one => key(one.kind, one.name, one.server))); };

/** @param {string} kind @param {string} name @param {string} [server] */
export const isFailing = (kind, name, server) => failing.has(key(kind, name, server));
