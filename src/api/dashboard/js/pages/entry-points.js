// Where requests come in, and what the peer was started with.
import {get, orElse, page} from '../api.js';
import {tableHead} from '../columns.js';
import {h} from '../element.js';
import {isolate, number, written} from '../text.js';

export const title = () => 'Entry points';
export const load = async () => {
  const [{body}, overview] = await Promise.all([page('entrypoints', {per_page: 1000}), orElse(get('overview'), {})]);
  return {all: body, overview};
};

const options = ({name, address, ...rest}) => h('details', {}, h('summary', {}, 'Options'), h('pre', {}, written(rest)));
const row = one => h('tr', {},
  h('th', {scope: 'row'}, h('a', {href: `#/routers?${new URLSearchParams({entryPoint: one.name})}`}, isolate(one.name))),
  h('td', {}, h('code', {}, isolate(one.address))), h('td', {}, one.http?.tls ? 'yes' : 'no'), h('td', {}, options(one)));

const features = ({features = {}, providers = []}) => [
  ['Metrics', features.metrics || 'off'], ['Tracing', features.tracing || 'off'], ['Access log', features.accessLog ? 'on' : 'off'],
  ['Providers', ['Cluster', ...providers].join(', ')]].map(([title, value]) => h('li', {}, `${title}: `, h('b', {}, isolate(value))));

const KINDS = ['routers', 'services', 'middlewares'];
/** How many objects there are of each kind, at each layer. */
const counts = overview => ['http', 'tcp', 'udp'].flatMap(protocol => KINDS.map(kind => [protocol, kind, overview[protocol]?.[kind]])).filter(([, , count]) => count)
  .map(([protocol, kind, {total, warnings, errors}]) => h('li', {}, h('a', {href: `#/${protocol === 'http' ? '' : `${protocol}/`}${kind}`}, `${protocol.toUpperCase()} ${kind}`), ` ${number(total)}`,
    errors > 0 && h('span', {class: 'badge bad'}, `, ${number(errors)} with errors`), warnings > 0 && h('span', {class: 'badge warn'}, `, ${number(warnings)} with warnings`)));

export const view = ({all, overview}) => [
  h('div', {class: 'tools'}, h('h1', {}, 'Entry points'), h('a', {class: 'button', href: '#/tls'}, 'TLS options')),
  h('table', {class: 'entry-points'}, tableHead({Name: '', Address: '', TLS: '', Options: ''}), h('tbody', {}, all.map(row))),
  h('div', {class: 'halves'},
    h('section', {}, h('h2', {}, 'Routers, services and middlewares'), h('ul', {class: 'plain-list counts'}, counts(overview))),
    h('section', {}, h('h2', {}, 'This peer'), h('ul', {class: 'plain-list'}, features(overview)))),
];
