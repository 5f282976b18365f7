// Chooses the page by what follows `#`, shows it, and keeps it true.
import {get, hasLoginEnded, orElse, Refusal, setLogin, Unreachable} from './api.js';
import {h} from './element.js';
import {keys} from './keys.js';
import {badge} from './icons.js';
import {children} from './patch.js';
import {bar, rail} from './shell.js';
import {applyTheme} from './theme.js';
import {signIn} from './token.js';
import {duration, isolate} from './text.js';
import {setFailing} from './failing.js';
import {verdict} from './health.js';
import * as certificate from './pages/certificate.js';
import * as certificates from './pages/certificates.js';
import * as edit from './pages/edit.js';
import * as entryPoints from './pages/entry-points.js';
import * as explain from './pages/explain.js';
import * as ai from './pages/ai.js';
import * as bans from './pages/bans.js';
import * as cache from './pages/cache.js';
import * as logins from './pages/logins.js';
import * as firewall from './pages/firewall.js';
import * as history from './pages/history.js';
import * as incident from './pages/incident.js';
import * as middleware from './pages/middleware.js';
import * as middlewares from './pages/middlewares.js';
import * as overview from './pages/overview.js';
import * as peers from './pages/peers.js';
import * as problems from './pages/problems.js';
import * as requests from './pages/requests.js';
import * as router from './pages/router.js';
import * as routers from './pages/routers.js';
import * as service from './pages/service.js';
import * as services from './pages/services.js';
import * as sets from './pages/sets.js';
import * as sites from './pages/sites.js';
import * as tls from './pages/tls.js';
import * as write from './pages/write.js';

/**
 * @typedef {{protocol: 'http'|'tcp'|'udp', section: string, name: string, query: URLSearchParams, path: string,
 *   summary: import('./api.js').Summary}} Place
 * @typedef {object} Page
 * @property {(at: Place) => string} title
 * @property {(at: Place) => Promise<any>} load Asked again every two seconds.
 * @property {(data: any, at: Place) => Node[]} view Pure: what differs from what is shown is changed.
 * @property {(main: HTMLElement, at: Place) => void} [open] For parts that look after themselves.
 */

const lost = {title: () => 'No such page', load: async () => null, view: () => [h('h1', {}, 'There is no such page'),
  h('p', {}, h('a', {href: '#/'}, 'Go to the overview'))]};
/** @type {Record<string, Page[]>} By the first part of the address; with a name behind it, the second one. */
const KNOWN = {'': [overview], problems: [problems], sites: [sites], requests: [requests], routers: [routers, router], services: [services, service], middlewares: [middlewares, middleware], firewall: [firewall, incident], bans: [bans], logins: [logins], cache: [cache], ai: [ai],
  certificates: [certificates, certificate], entrypoints: [entryPoints], tls: [tls], peers: [peers], sets: [sets], history: [history], explain: [explain], edit: [edit, edit], write: [lost, write]};
/** How long a peer may be silent before the page says so, in ms. */
const SILENCE = 1500;
/** Between two summaries, in ms. A peer that hangs is noticed a second after it was asked, and is to be shown within two. */
const POLL = 400;
/** An older peer does not tell how the cluster is; everything else goes on. */
const unknown = refused => ({refused, name: '', leader: null, quorum: true, revision: 0, peers: [], problems: {bad: 0, warn: 0}, counts: {}});

const main = document.getElementById('main');
/** @type {import('./api.js').Summary|null} */
let summary = null;
let version = {};
let answeredAt = 0;
let ledAt = Date.now();
let failed = false;
let polling = false;
let shown = null;
let title = '';
let turn = 0;
let hasMoved = false;
let waiting = false;

/** `#/routers/NAME`, `#/tcp/routers/NAME`. */
const place = () => {
  const [path, query] = location.hash.replace(/^#\/?/, '').split('?');
  const [, protocol = 'http', section, name = ''] = path.match(/^(?:(http|tcp|udp)\/)?([^/]*)\/?(.*)$/);
  const decoded = name.replace(/(%[0-9a-f]{2})+/gi, part => { try { return decodeURIComponent(part); } catch { return part; } });
  return {protocol, section, name: decoded, query: new URLSearchParams(query), path, summary};
};

const refused = error => [h('h1', {}, isolate(title)), error.status === 401
  ? h('div', {class: 'empty large'}, h('h2', {}, 'This needs a token'), h('p', {}, 'This page shows more than routes. Use an API token without limits.'), h('button', {class: 'main', onclick: signIn}, 'Sign in'))
  : h('p', {class: 'notice'}, badge('bad', isolate(error.message)))];

/** The page stays as it is, so that an unsaved edit can still be copied. */
const loginPrompt = () => [h('p', {class: 'verdict'}, h('strong', {}, 'Your login has ended')),
  h('button', {class: 'main', onclick: () => location.reload()}, 'Log in again')];

/** The health line and the rail. What was shown last stays, grey, while nothing is heard. */
const frame = () => {
  const {section, name} = place();
  document.body.dataset.page = section;
  const here = {edit: 'routers', tls: 'entrypoints', write: name.startsWith('tls/') ? 'entrypoints' : name.split('/')[1]}[section] ?? section;
  const silent = Date.now() - answeredAt;
  const quiet = failed || silent > SILENCE ? duration(silent / 1000) : '';
  const {level, text} = verdict(summary);
  children(document.getElementById('bar'), hasLoginEnded() ? loginPrompt() : bar(summary, quiet));
  children(document.getElementById('rail'), rail(summary, here, version));
  main.classList.toggle('stale', quiet !== '' || hasLoginEnded());
  document.title = `${quiet ? 'No response · ' : level === 'bad' ? `✕ ${text} · ` : ''}${title} · ${version.dashboardName || 'Pontoon'}`;
};

/** `moved`: the address has changed, and lists begin anew. */
const show = async moved => {
  if (!summary) return;
  // A refresh may overtake the turn that the move began.
  hasMoved ||= moved;
  const mine = ++turn;
  const at = place();
  waiting = true;
  const page = KNOWN[at.section]?.[at.name ? 1 : 0] ?? lost;
  const data = await page.load(at).catch(error => {
    if (!(error instanceof Refusal || error instanceof Unreachable)) throw error;
    return {error};
  }).finally(() => { if (mine === turn) waiting = false; });
  if (mine !== turn) return;
  if ((data?.error instanceof Unreachable || hasLoginEnded()) && shown !== null) return;
  title = page.title(at);
  const wanted = data?.error ? refused(data.error) : page.view(data, at);
  if (shown === at.path && !(hasMoved && page.open)) return void children(main, wanted);
  hasMoved = false;
  main.replaceChildren(...wanted);
  main.className = page.open && !data?.error ? 'list-page' : '';
  if (!data?.error) page.open?.(main, at);
  if (shown !== null) main.focus({preventScroll: true});
  scrollTo(0, 0);
  shown = at.path;
  frame();
};

/** When this changes, the page does not wait for its turn. */
const news = summary => JSON.stringify([verdict(summary).remedy, summary.problems]);

const poll = async () => {
  if (summary && polling) frame();
  if (polling) return;
  polling = true;
  const before = summary;
  try {
    const told = await get('summary').catch(error => { if (error instanceof Refusal) return unknown(error.message); throw error; });
    if (told.loggedIn && !before?.loggedIn) setLogin((await orElse(get('tokens/self'), {})).login ?? null);
    if (told.quorum) ledAt = Date.now();
    summary = {...told, leaderlessMs: Date.now() - ledAt};
    setFailing(told.failing);
    answeredAt = Date.now();
    failed = false;
  } catch {
    failed = true;
    if (!summary) main.replaceChildren(h('p', {class: 'empty large'}, 'No response from this peer. Retrying.'));
  }
  polling = false;
  if (summary) frame();
  // What to do about it stands on the page itself.
  if (summary && (!before || news(before) !== news(summary))) show();
};

applyTheme();
keys();
document.querySelector('.skip').onclick = event => { event.preventDefault(); main.focus(); };
addEventListener('hashchange', () => { document.body.classList.remove('opened'); show(true); });
addEventListener('refresh', () => { poll(); show(); });
document.addEventListener('visibilitychange', () => {
  if (document.hidden) return;
  // Nothing was asked meanwhile: that is no silence.
  ledAt = answeredAt = Date.now();
  poll();
  show();
});
setInterval(() => { if (!document.hidden) poll(); }, POLL);
setInterval(() => { if (!document.hidden && !waiting) show(); }, 2000);
poll();
orElse(get('version'), {}).then(told => { version = told ?? {}; }).catch(() => {});
