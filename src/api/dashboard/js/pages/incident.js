// Why the firewall has refused a request, and the lines that would let it pass.
import {get, path} from '../api.js';
import {h} from '../element.js';
import {icon} from '../icons.js';
import {ago, isolate, link} from '../text.js';

export const title = at => `Incident ${at.name}`;
export const load = at => get(path('waf', 'incidents', at.name));

export const outcome = one => one.refused ? `Blocked with ${one.status}` : one.status ? `Would be blocked with ${one.status}` : 'Passed';
export const request = one => isolate(`${one.method} ${one.host}${one.path}`);

const finding = one => h('li', {}, icon('warn', 'matched'), h('div', {}, h('b', {}, `Rule ${one.rule}: `, isolate(one.message)),
  h('p', {}, 'in ', isolate(one.variable)), h('code', {class: 'source'}, isolate(one.text))), h('span', {}, `+${one.score}`));

const advice = (middleware, exclusions) => exclusions.length === 0 ? [] : [
  h('section', {class: 'part'}, h('h2', {}, 'If it is harmless, add to ', link('middlewares', middleware)),
    h('pre', {class: 'source-text', tabindex: 0}, 'exclusions:\n', exclusions.map(exclusion => [isolate(`  - ${exclusion}`), '\n'])))];

export const view = one => [h('h1', {}, icon(one.refused ? 'bad' : 'warn', ''), ` ${outcome(one)}, score ${one.score}`),
  h('p', {}, request(one), ` from ${one.client}, `, ago(new Date(one.timeMs).toISOString()), ', router ', isolate(one.router)),
  h('section', {class: 'part'}, h('h2', {}, 'Matched rules'), h('ul', {class: 'problems'}, one.findings.map(finding))),
  ...advice(one.middleware, one.findings.map(({exclusion}) => exclusion).filter(Boolean))];
