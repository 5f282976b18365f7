// Paste a URL: who takes it, and why the others do not.
import {get, Refusal} from '../api.js';
import {EXACT, h} from '../element.js';
import {badge, icon} from '../icons.js';
import {isolate, link, number, rule} from '../text.js';
import {flowView} from '../flow.js';
import {maintenanceNotice} from '../maintenance.js';
import {siteIcon, siteNotices} from '../site-health.js';

export const title = () => 'Test a URL';
/** The form stays when the URL is refused. */
const refusal = error => { if (error instanceof Refusal) return {refusal: error}; throw error; };
export const load = ({query}) => query.get('url') ? get('explain', {url: query.get('url'), method: query.get('method'), model: query.get('model')}).catch(refusal) : null;

const METHODS = ['GET', 'POST', 'PUT', 'PATCH', 'DELETE', 'HEAD', 'OPTIONS'];
const ask = event => {
  event.preventDefault();
  location.hash = `#/explain?${new URLSearchParams(new FormData(event.target))}`;
};
/** The field for a model is there only where a rule asks for one. */
const asksModel = ({router, through = [], others}) => [router, ...through, ...others].some(one => /\bModel\s*\(/i.test(one?.rule ?? ''));
const form = (query, explained) => h('form', {class: 'question', onsubmit: ask},
  h('select', {name: 'method', 'aria-label': 'Method'}, METHODS.map(one => h('option', {selected: one === query.get('method')}, one))),
  h('input', {name: 'url', type: 'search', 'aria-label': 'URL', value: query.get('url') ?? '', placeholder: 'https://shop.example/cart', ...EXACT}),
  (query.has('model') || explained?.entryPoints?.some(asksModel))
    && h('input', {name: 'model', 'aria-label': 'Model in the request body', value: query.get('model') ?? '', placeholder: 'Model', ...EXACT}),
  h('button', {class: 'main'}, 'Show the route'));

/** Those of the program itself have priorities that no number here can hold. */
const order = priority => Number.isSafeInteger(priority) ? number(priority) : 'first';
const other = one => h('li', {}, h('span', {class: 'number', title: 'Priority'}, order(one.priority)),
  h('div', {}, link('routers', one.name), ' ', rule(one.rule), h('p', {}, isolate(one.reason))));

/** An older peer does not tell which are near. */
const isNear = one => one.near ?? !/^(Host|takes)/.test(one.reason);
/** Those that nearly take it are what one looks for; the many for other hosts stay folded. */
const others = ({others: all, omitted}) => {
  const near = all.filter(isNear);
  const far = all.length - near.length + omitted;
  return [near.length > 0 && [h('h3', {}, 'Near matches'), h('ol', {class: 'others'}, near.map(other))],
    far > 0 && h('details', {}, h('summary', {}, `${number(far)} ${far === 1 ? 'is' : 'are'} for another host`), h('ol', {class: 'others'}, all.filter(one => !isNear(one)).map(other)))];
};

const flowOf = one => one.flow ?? {entryPoint: {name: one.entryPoint}, middlewares: one.middlewares, service: one.service};
const cached = one => (one.middlewares ?? []).flatMap(({name, cache = []}) =>
  cache.map(({peer, state}) => h('p', {class: 'hint'}, link('middlewares', name), ' at ', isolate(peer), ': ', isolate(state))));
const answer = (one, url) => h('section', {class: 'answer'},
  h('h2', {}, one.router ? [one.site?.faults.length ? siteIcon(one.site) : icon('ok', 'taken'), ' ', link('routers', one.router.name), ' matches this URL']
    : [icon('bad', 'no match'), ' No router matches: 404'], h('span', {class: 'hint'}, ' on ', isolate(one.entryPoint))),
  one.maintenance && maintenanceNotice(one.maintenance),
  one.site && !one.disabled && siteNotices([one.site], ['is in maintenance']),
  one.disabled ? h('p', {}, badge('bad', isolate(`It is disabled, and responds with 503: ${one.disabled}`))) : one.router ? flowView(flowOf(one), {...one.router, priority: order(one.router.priority)}, {protocol: 'http'}, {through: one.through, site: one.site})
    : h('a', {class: 'button', href: `#/edit?${new URLSearchParams({url})}`}, 'New router for it'), cached(one), others(one));

/** The dashboard and its like take any host: nobody who asks for a site of their own means them. An entry point's redirection is for all sites. */
const isOwn = one => one.router?.name.endsWith('@internal') && one.service?.name !== 'noop@internal';
const answers = ({entryPoints, url}) => {
  const wanted = entryPoints.filter(one => !isOwn(one));
  return (wanted.length ? wanted : entryPoints).map(one => answer(one, url));
};

export const view = (explained, {query}) => [h('h1', {}, title()), form(query, explained),
  explained?.refusal ? h('p', {}, badge('bad', isolate(explained.refusal.message))) : explained ? answers(explained) : h('p', {class: 'empty'}, 'No request is sent: only the routing rules are evaluated.')].flat();
