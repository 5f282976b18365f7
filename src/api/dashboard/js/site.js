// From a domain, a server and "HTTPS" to the objects of a site that works.

/** @typedef {{name: string, address: string, http?: {redirections?: object}}} EntryPoint */

/** @param {EntryPoint} entryPoint */
const portOf = ({address}) => Number(address.match(/:(\d+)(\/tcp)?$/i)?.[1] ?? 0);

/** The entry point for HTTPS, or for plain HTTP: by its usual port, else by its usual name. @param {EntryPoint[]} all @param {boolean} secure */
export const entryPointFor = (all, secure) => all.find(one => portOf(one) === (secure ? 443 : 80))
  ?? all.find(one => (secure ? ['websecure', 'https'] : ['web', 'http']).includes(one.name));

/** The host of a domain or URL as people type it. @param {string} text */
export const hostOf = text => text.trim().startsWith('*.') ? text.trim() : URL.parse(text.includes('://') ? text.trim() : `http://${text.trim()}`)?.hostname ?? '';

/** The URL of a server that is written as `http://app:3000`, `app:3000` or `10.0.0.5`; nothing for the name of a service. @param {string} word */
export const serverUrl = word => word.includes('://') ? word : /^[^@]+:\d+(\/.*)?$|^[\d.]+\.\d+$/.test(word) ? `http://${word}` : undefined;

/**
 * The router and the middleware that redirect a site to HTTPS; nothing where its entry point does that already.
 * @param {string} name @param {string} rule @param {EntryPoint[]} all
 */
export const redirect = (name, rule, all) => {
  const [plain, secure] = [false, true].map(one => entryPointFor(all, one));
  if (!plain || !secure || plain.http?.redirections) return undefined;
  const port = [0, 443].includes(portOf(secure)) ? undefined : String(portOf(secure));
  const own = `${name}-redirect`;
  return {
    routers: {[own]: {rule, entryPoints: [plain.name], middlewares: [own], service: 'noop@internal'}},
    middlewares: {[own]: {redirectScheme: {scheme: 'https', port, permanent: true}}},
  };
};
