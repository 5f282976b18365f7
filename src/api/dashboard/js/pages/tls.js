// TLS options of all providers. Those of the cluster can be changed here.
import {page} from '../api.js';
import {h} from '../element.js';
import {faults, source, writable} from '../objects.js';
import {remove} from '../remove.js';
import {name, number, written} from '../text.js';

export const title = () => 'TLS options';
export const load = () => page('tls/options', {per_page: 200});

const card = one => h('section', {class: 'tls-options'}, h('div', {class: 'tools'}, h('h2', {}, name(one.name)), writable(one, {protocol: 'tls'}, 'options', remove)),
  faults(one), h('pre', {}, Object.keys(one.options).length ? written(one.options) : 'All defaults.'), source(one));

export const view = ({body, total}) => [
  h('div', {class: 'tools'}, h('h1', {}, 'TLS options'), h('a', {class: 'button', href: '#/write/tls/options'}, 'New TLS options')),
  total ? h('div', {class: 'halves'}, body.map(card)) : h('p', {class: 'empty'}, 'There are none: all routers accept TLS 1.2 and newer, and request no client certificate.'),
  total > body.length && h('p', {class: 'hint'}, `and ${number(total - body.length)} more`),
].filter(Boolean);
