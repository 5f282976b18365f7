// What the visitors of a host get, as the peer derives it from its plan.
import {get, orElse} from './api.js';
import {h} from './element.js';
import {icon} from './icons.js';
import {isolate, sentence} from './text.js';

/** @typedef {{host: string, protocol: string, router: string, state: string, http?: string, certificate?: {state: string, notAfter?: string},
 *   servers?: {usable: number, total: number, untested?: number}, faults: {state: string, detail: string, hint: string}[]}} Site */

const NOTICES_MAX = 5;
const LABELS = {ok: 'works', note: 'has a note', pending: 'waits for its certificate', warn: 'needs attention', bad: 'its requests fail'};

/** The hosts of these routers, worst first. @param {string[]} router @returns {Promise<Site[]>} */
export const sitesOf = async (router, {protocol}) =>
  router.length ? (await orElse(get('sites', {router, per_page: 1000}), [])).filter(one => one.protocol === protocol) : [];

/** Only a site without any fault is green. */
const level = state => ['ok', 'bad'].includes(state) ? state : 'warn';
export const siteIcon = ({state}) => icon(level(state), LABELS[state]);

/** Each fault once, with its hosts and its remedy. @param {Site[]} sites @param {string[]} shown Texts that the page has already. */
export const siteNotices = (sites, shown = []) => {
  const all = sites.flatMap(({host, faults}) => faults.map(one => ({...one, host}))).filter(one => !shown.some(text => one.detail.includes(text)));
  return [...Map.groupBy(all, one => one.detail).values()].slice(0, NOTICES_MAX).map(same => h('p', {class: `notice ${level(same[0].state)}`}, siteIcon(same[0]),
    h('span', {}, h('b', {}, isolate(same.map(one => one.host).join(', '))), ': ', isolate(same[0].detail), h('br'), sentence(same[0].hint))));
};
