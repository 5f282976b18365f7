// What is around every page: the health line, the box for a URL, and the way to the other pages.
import {EXACT, h} from './element.js';
import {verdict} from './health.js';
import {refresh} from './ui.js';
import {logo, icon} from './icons.js';
import {isolate, number, percent, rate} from './text.js';
import {holdsToken, missingPeers} from './api.js';
import {signIn, signOut} from './token.js';
import {nextTheme, theme} from './theme.js';

export const PAGES = [['', 'Overview', 'o'], ['problems', 'Problems', 'p'], ['requests', 'Requests', 'q'], ['routers', 'Routers', 'r'], ['sites', 'Sites', 'i'], ['services', 'Services', 's'],
  ['middlewares', 'Middlewares', 'm'], ['firewall', 'Firewall', 'f'], ['bans', 'Bans', 'b'], ['logins', 'Logins', 'l'], ['cache', 'Cache', 'k'], ['ai', 'AI gateway', 'a'], ['certificates', 'Certificates', 'c'], ['entrypoints', 'Entry points', 'e'], ['peers', 'Peers', 'n'], ['sets', 'Sets', 't'], ['history', 'History', 'h']];

const ask = event => {
  event.preventDefault();
  const url = new FormData(event.target).get('url').trim();
  event.target.reset();
  if (url) location.hash = `#/explain?${new URLSearchParams({url})}`;
};

const urlBox = () => h('form', {class: 'ask', role: 'search', onsubmit: ask},
  h('input', {name: 'url', 'aria-label': 'Paste a URL to see which router matches', placeholder: 'Paste a URL to test routing', ...EXACT}),
  h('kbd', {'aria-hidden': 'true'}, 'u'));

/** Links to this page at the other peers. Their API is assumed to be on the same port, if this page was opened at a peer's own host. */
const elsewhere = ({name, peers}) => {
  const host = ({address = ''}) => address.replace(/:\d+$/, '');
  const own = peers.some(peer => peer.name === name && host(peer) === location.hostname);
  const others = own ? peers.filter(peer => ![location.hostname, ''].includes(host(peer))) : [];
  const link = peer => h('a', {href: Object.assign(new URL(location.href), {hostname: host(peer)}).href}, isolate(peer.name));
  return others.length ? others.map((peer, place) => [place > 0 && ' or ', link(peer)]) : 'another peer';
};

const fact = (value, unit, kind = '') => h('span', {class: `fact ${kind}`}, h('b', {}, value), ' ', unit);

/** @param {import('./api.js').Summary} summary @param {string} silence How long nothing was answered; empty while all is well. */
export const bar = (summary, silence) => {
  const {level, text, more} = verdict(summary);
  const {traffic} = summary;
  const missing = silence ? '' : missingPeers().join(', ');
  document.body.dataset.level = silence ? 'silent loud' : level === 'bad' ? 'bad loud' : level;
  return [
    h('p', {class: 'verdict'}, silence ? icon('gone', 'no response') : icon(level === 'ok' ? 'well' : level),
      h('strong', {}, silence ? `${summary.name || 'This peer'} does not respond` : text), ' ',
      h('span', {class: 'more'}, silence ? [`Last seen ${silence} ago. Open this page on `, elsewhere(summary), '.'] : more)),
    h('p', {class: 'incomplete'}, missing ? ['Incomplete: data of ', isolate(missing), ' is missing'] : []),
    traffic && h('p', {class: 'facts'}, fact(rate(traffic.rate), 'req/s'), fact(percent(traffic.errors, traffic.rate), 'errors'),
      fact(number(traffic.p99), 'ms p99', 'wide')),
    urlBox(),
  ].filter(Boolean);
};

const count = (path, {problems, counts}) => path !== 'problems' ? counts[path] > 0 && h('span', {class: 'count'}, number(counts[path]))
  : problems.bad + problems.warn > 0 && h('span', {class: 'count'}, icon(problems.bad ? 'bad' : 'warn', ''), problems.bad + problems.warn);

/** On a phone the rail lies at the bottom, and opens to a sheet. */
const opened = () => document.body.classList.contains('opened');
const more = () => { document.body.classList.toggle('opened'); refresh(); };

/** @param {import('./api.js').Summary} summary @param {string} here @param {{Version?: string, dashboardName?: string}} version */
export const rail = (summary, here, {Version, dashboardName}) => [
  h('a', {class: 'brand', href: '#/', 'aria-label': 'Pontoon, to the overview'}, logo(summary), h('span', {}, isolate(dashboardName || 'Pontoon'))),
  h('ul', {class: 'pages'}, PAGES.map(([path, title]) => h('li', {},
    h('a', {href: `#/${path}`, 'aria-current': path === here && 'page'}, h('span', {}, title), count(path, summary))))),
  h('button', {class: 'more-pages', 'aria-expanded': String(opened()), onclick: more}, opened() ? 'Close' : 'More'),
  h('div', {class: 'foot'},
    h('button', {class: 'plain', onclick: holdsToken() ? signOut : signIn}, holdsToken() ? 'Sign out' : 'Sign in to change'),
    h('button', {class: 'plain', onclick: nextTheme}, `Colours: ${theme()}`),
    h('button', {class: 'plain keys', onclick: () => document.dispatchEvent(new KeyboardEvent('keydown', {key: '?'}))}, 'Keys ', h('kbd', {}, '?')),
    Version && h('span', {class: 'hint'}, `Pontoon ${Version}`)),
];
