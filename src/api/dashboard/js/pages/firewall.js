// The firewalls of all peers: how many rules run, what they have found, and what may be excluded.
import {get} from '../api.js';
import {EXACT, h} from '../element.js';
import {badge, icon} from '../icons.js';
import {ago, isolate, link, plural} from '../text.js';
import {outcome, request} from './incident.js';

export const title = () => 'Firewall';
export const load = () => get('waf');

const ask = event => {
  event.preventDefault();
  location.hash = `#/firewall/${encodeURIComponent(new FormData(event.target).get('incident').trim())}`;
};
const form = () => h('form', {class: 'question', onsubmit: ask},
  h('input', {name: 'incident', type: 'search', 'aria-label': 'Incident id', placeholder: 'Paste the id of a blocked request', ...EXACT}), h('button', {class: 'main'}, 'Explain'));

const part = (heading, rows, hint) => rows.length ? [h('section', {class: 'part'}, h('h2', {}, heading, h('span', {class: 'count'}, rows.length)),
  hint && h('p', {class: 'hint'}, hint), h('ul', {class: 'problems'}, rows))] : [];
const guard = ([name, {mode, rules}]) => h('li', {}, icon(mode === 'block' && rules ? 'ok' : 'warn', mode),
  h('div', {}, link('middlewares', name), h('p', {}, `${{block: 'Blocks', detect: 'Only detects', off: 'Is off'}[mode]}, with ${plural(rules, 'rule')}`)));
const incident = one => h('li', {}, icon(one.refused ? 'bad' : 'warn', outcome(one)),
  h('div', {}, link('firewall', one.id, {}, request(one)), h('p', {}, `${outcome(one)}, from ${one.client}. `, isolate(one.findings[0]?.message ?? ''))),
  ago(new Date(one.timeMs).toISOString()));
const proposal = one => h('li', {}, icon('warn', 'proposal'), h('div', {}, link('firewall', one.example, {}, isolate(one.message || `Rule ${one.rule}`)),
  h('p', {}, `${plural(one.requests, 'request')} of ${plural(one.clients.length, 'client')} at `, isolate(one.middleware)),
  h('code', {class: 'source'}, isolate(`- ${one.exclusion}`))));

export const view = ({ruleSet, middlewares, incidents, proposals}) => [h('h1', {}, title()),
  h('p', {}, ruleSet.missing ? badge('warn', isolate(`No rule set: ${ruleSet.missing}`)) : isolate(`Core Rule Set ${ruleSet.version ?? ''}`)),
  Object.keys(middlewares).length || incidents.length ? form() : h('div', {class: 'empty large'}, h('h2', {}, 'No firewall is configured'),
    h('p', {}, 'Give a router a middleware with ', h('code', {}, 'plugin: {coraza: {mode: detect}}'), ' to see what it would block.')),
  ...part('Firewalls', Object.entries(middlewares).map(guard)),
  ...part('Proposed exclusions', proposals.map(proposal), 'Requests that would have been blocked. These may include attacks: adopt only what you know to be harmless.'),
  ...part('Latest incidents', incidents.map(incident))];
