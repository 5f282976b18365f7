// One middleware: what it does, and where.
import {get, orElse} from '../api.js';
import {h} from '../element.js';
import {figure} from '../figures.js';
import {faults, load as object, optionsOf, source, usedBy, writable, stateIcon} from '../objects.js';
import {name, number, written} from '../text.js';
import {remove} from '../remove.js';

export const title = at => at.name;
export const load = async at => {
  const one = await object(at, 'middlewares');
  const plugins = one.plugin ? await orElse(get('plugins'), []) : [];
  return {one, usage: plugins.find(plugin => plugin.middleware === one.name)};
};

const usageOf = usage => h('section', {class: 'traffic', 'aria-label': 'The plugin on all peers'}, h('dl', {class: 'figures'},
  figure('Calls', number(usage.calls), ''), figure('Traps', number(usage.traps), ''), figure('Rejected', number(usage.refused), ''),
  figure('Time', number(1e6 * usage.seconds / (usage.calls || 1)), 'µs a call'), figure('Instances', number(usage.instances), ''),
  figure('Memory', (usage.memoryBytes / 2 ** 20).toFixed(1), 'MiB')));

export const view = ({one, usage}, at) => [
  h('div', {class: 'tools'}, h('h1', {}, stateIcon(one, at, 'middlewares'), ' ', name(one.name), one.type && h('span', {class: 'tag'}, one.type)), writable(one, at, 'middlewares', remove)),
  ...faults(one, 'Routers that use it are disabled, too.'),
  ...usage ? [usageOf(usage)] : [],
  ...one.type === 'coraza' ? [h('p', {}, h('a', {class: 'button', href: '#/firewall'}, 'Firewall incidents'))] : [],
  h('div', {class: 'halves'},
    h('section', {}, h('h2', {}, 'Active configuration'), h('pre', {class: 'source-text'}, written(optionsOf(one)))),
    usedBy(one, at),
    h('section', {}, h('h2', {}, 'Source'), source(one))),
];
