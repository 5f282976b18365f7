// A page with a list: search while typing, filters and order. All three stand in the address.
import {get, orElse, page, passing} from './api.js';
import {EXACT, h} from './element.js';
import {virtualList} from './virtual-list.js';
import {setParameter} from './ui.js';
import {number} from './text.js';

const parameters = () => new URLSearchParams(location.hash.split('?')[1]);

/** What filters offer: as the peer was started, so asked for once. */
let offered = null;
const offers = async () => {
  const [entryPoints, overview] = await Promise.all([orElse(get('entrypoints', {per_page: 1000}), []), orElse(get('overview'), {})]);
  const named = (overview.providers ?? []).map(one => one.toLowerCase().replace(/ingress.*$/, ''));
  return {entryPoint: entryPoints.map(one => one.name), provider: [...new Set(['cluster', ...named, 'internal'])], status: ['enabled', 'warning', 'disabled']};
};
const LABELS = {status: 'State', provider: 'Provider', entryPoint: 'Entry point'};
/** Kinds of objects that there are at several layers. */
const tabs = (kind, protocols, here) => h('span', {class: 'tabs'}, protocols.map(one =>
  h('a', {href: one === 'http' ? `#/${kind}` : `#/${one}/${kind}`, 'aria-current': one === here && 'page'}, one.toUpperCase())));

/**
 * @param {{title: string, kind: string, protocols?: string[], path: (at: import('./app.js').Place) => string, hint: string, filters: string[],
 *   choices?: Record<string, string[]>, order?: string, columns: (at: import('./app.js').Place) => any[], extra: (names: string[], at: import('./app.js').Place) => Promise<any>,
 *   action?: (at: import('./app.js').Place) => Node}} options `path` is the call, `hint` says what its search looks at.
 * @returns {import('./app.js').Page}
 */
export const listPage = ({title, kind, protocols, path, hint, filters, choices = {}, order = 'name', columns, extra, action}) => {
  let rows = null;
  const now = () => ({by: parameters().get('sort') ?? order, turned: parameters().has('turned')});
  /** The busiest come first, everything else begins with A, until the head is pressed again. */
  const down = ({by, turned}) => turned !== (by === 'rate');
  const sortBy = name => {
    const {by, turned} = now();
    setParameter('turned', by === name && !turned ? '1' : '');
    setParameter('sort', name);
    rows.reload();
  };
  const load = at => (number, size) => {
    const {sort, turned, ...wanted} = Object.fromEntries(parameters());
    return page(path(at), {provider: filters.includes('provider') ? '!internal' : '', ...wanted, sortBy: now().by, direction: down(now()) ? 'desc' : 'asc', page: number, per_page: size});
  };
  const change = name => event => { setParameter(name, event.target.value); rows.reload(); };
  /** The peer builds its index at the first search: that is over before a letter is typed. */
  const warm = at => page(path(at), {search: '@', per_page: 1}).catch(passing);
  const counted = total => {
    document.getElementById('total').textContent = number(total);
    const narrowed = [...parameters().keys()].some(name => !['sort', 'turned'].includes(name));
    Object.assign(document.getElementById('none'), {hidden: total > 0, textContent: narrowed ? 'No matches. Try fewer words.' : 'There are none yet.'});
  };
  return {
    title: () => title,
    load: async () => {
      if (rows?.there) await rows.refresh();
      return offered ??= await offers();
    },
    view: (offered, {query, protocol}) => [
      h('div', {class: 'tools'}, h('h1', {}, title, ' ', h('span', {class: 'count', id: 'total', 'data-keep': ''})), protocols && tabs(kind, protocols, protocol), action?.({protocol}),
        ['serviceName', 'middlewareName'].filter(one => query.has(one)).map(one => h('a', {class: 'button', href: `#/${kind}`}, `only ${query.get(one)} ✕`)),
        h('div', {class: 'ask'}, h('input', {type: 'search', 'aria-label': hint, placeholder: hint, value: query.get('search') ?? '',
          oninput: change('search'), onfocus: () => warm({protocol}), ...EXACT}), h('kbd', {'aria-hidden': 'true'}, '/')),
        filters.map(name => h('select', {'aria-label': LABELS[name], onchange: change(name)}, h('option', {value: ''}, LABELS[name]),
          (choices[name] ?? offered[name]).map(value => h('option', {selected: value === query.get(name)}, value))))),
      h('p', {class: 'empty', id: 'none', hidden: true, 'data-keep': ''}),
      h('div', {class: `grid ${kind}`, role: 'table', tabindex: 0, 'aria-label': title, 'data-keep': ''}),
    ],
    open: (main, at) => {
      rows = virtualList(main.querySelector('.grid'), {load: load(at), columns: columns(at), extra: names => extra(names, at), counted, order: () => ({by: now().by, down: down(now()), sortBy})});
      rows.reload();
    },
  };
};
