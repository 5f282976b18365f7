// The recent and the live requests of all peers, each with its route and the reason of its failure.
import {events, get, orElse, Refusal} from '../api.js';
import {tableHead} from '../columns.js';
import {EXACT, h} from '../element.js';
import {badge, icon} from '../icons.js';
import {isolate, link, plural, rate} from '../text.js';
import {refresh} from '../ui.js';

const SHOWN = 200;
/** Between two updates of the table, in ms. */
const REDRAW = 500;
const FILTERS = [['host', 'Host'], ['router', 'Router'], ['status', 'Status, as 5xx'], ['client', 'Client address'], ['minDuration', 'Slower than, as 1s']];

/**
 * @typedef {{time: string, peer: string, client: string, method: string, host: string, path: string, status: number, router: ?string,
 *   server: ?string, middleware: ?string, reason: ?string, message: ?string, durationMs: number, upstreamMs: ?number}} Served
 * @typedef {{address: string, stop: AbortController, requests: Served[], dropped: number, ended: boolean}} Watch
 */

/** @type {?Watch} */
let watch = null;
let paused = false;
let redrawing = 0;

const end = () => {
  watch?.stop.abort();
  if (watch) watch.ended = true;
};
// Peers collect successes only while somebody looks.
addEventListener('hashchange', () => { paused = false; end(); });
document.addEventListener('visibilitychange', () => { if (document.hidden) end(); });

/** @param {Served} one */
const identity = one => `${one.peer} ${one.time} ${one.path}`;

/** @param {Watch} own @param {Served[]} newer */
const add = (own, newer) => {
  const all = new Map([...newer, ...own.requests].map(one => [identity(one), one]));
  own.requests = [...all.values()].sort((one, other) => Date.parse(other.time) - Date.parse(one.time)).slice(0, SHOWN);
};

/** @param {URLSearchParams} query @returns {Promise<Watch>} */
const begin = async query => {
  const filter = Object.fromEntries(FILTERS.map(([name]) => [name, query.get(name)]));
  const recent = () => get('requests', {...filter, limit: SHOWN});
  const own = {address: location.hash, stop: new AbortController(), requests: await recent(), dropped: 0, ended: false};
  /** @param {{event: string, data: any}[]} batch */
  const receive = batch => {
    add(own, batch.filter(one => one.event === 'request').map(one => one.data).reverse());
    // What failed before a peer began to watch is only in its list.
    if (batch.some(one => one.event === 'peers')) orElse(recent(), []).then(missed => { add(own, missed); refresh(); }, () => {});
    for (const {event, data} of batch) if (event === 'dropped') own.dropped += data.count;
    redrawing ||= setTimeout(() => { redrawing = 0; refresh(); }, REDRAW);
  };
  // The next load begins a new watch, and shows why if that fails.
  const ended = () => { own.ended = true; };
  events('requests/watch', filter, own.stop.signal, receive).then(ended, ended);
  return own;
};

export const title = () => 'Requests';

export const load = async ({query}) => {
  if (!paused && (!watch || watch.ended)) {
    const own = await begin(query).catch(error => {
      if (error instanceof Refusal && error.status === 400) return error;
      throw error;
    });
    if (own instanceof Refusal) return {mistake: own.message, requests: []};
    end();
    watch = own;
    if (own.address !== location.hash || !location.hash.startsWith('#/requests')) end();
  }
  return watch ?? {requests: []};
};

const filter = event => {
  event.preventDefault();
  location.hash = `#/requests?${new URLSearchParams([...new FormData(event.target)].filter(([, value]) => value))}`;
};
const toggle = () => {
  paused = !paused;
  end();
  refresh();
};

const form = query => h('form', {class: 'question filters', onsubmit: filter},
  FILTERS.map(([name, label]) => h('input', {name, 'aria-label': label, placeholder: label, value: query.get(name) ?? '', ...EXACT})), h('button', {class: 'main'}, 'Filter'));

/** @param {Served} one */
const row = one => h('tr', {},
  h('td', {class: 'number', 'data-title': 'time'}, h('time', {datetime: one.time}, new Date(one.time).toLocaleTimeString())),
  h('td', {class: 'number', 'data-title': 'status'}, one.status >= 400 && icon(one.status >= 500 ? 'bad' : 'warn', ''), ` ${one.status}`),
  h('th', {scope: 'row'}, isolate(`${one.method} ${one.host}${one.path}`), h('p', {class: 'hint'}, 'from ', one.client, ' at ', isolate(one.peer))),
  h('td', {class: 'says'}, one.router && link('routers', one.router), one.middleware && [' → ', link('middlewares', one.middleware)], one.server && [' → ', isolate(one.server)], one.via && [' via ', isolate(one.via)],
    one.reason && h('p', {}, h('b', {}, isolate(one.reason.replaceAll('_', ' '))), ': ', isolate(one.message))),
  h('td', {class: 'number', 'data-title': 'ms'}, rate(one.durationMs)),
  h('td', {class: 'number', 'data-title': 'server ms'}, one.upstreamMs === null ? '–' : rate(one.upstreamMs)));

export const view = ({requests, dropped, mistake}, {query}) => [
  h('div', {class: 'tools'}, h('h1', {}, title()), dropped > 0 && h('span', {class: 'hint'}, `${plural(dropped, 'request')} came too fast to be shown`),
    h('button', {onclick: toggle, 'aria-pressed': String(paused)}, 'Pause')),
  form(query),
  mistake ? h('p', {class: 'notice'}, badge('bad', isolate(mistake)))
    : !requests.length ? h('p', {class: 'empty'}, 'No requests yet. Failures are always kept; successes appear while this page is open.')
      : h('table', {class: 'server-table request-table'},
        tableHead({Time: 'number', Status: 'number', Request: '', 'Route and reason': '', ms: 'number', 'Server ms': 'number'}), h('tbody', {}, requests.map(row))),
];
