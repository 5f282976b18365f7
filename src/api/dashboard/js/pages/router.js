// One router: the way of its requests, its traffic, and where it is written.
import {get, orElse, path, traffic} from '../api.js';
import {h} from '../element.js';
import {figures} from '../figures.js';
import {faults, load as object, optionsOf, source, writable, stateIcon} from '../objects.js';
import {name, qualified, written} from '../text.js';
import {flowOf, flowView} from '../flow.js';
import {icon} from '../icons.js';
import {maintenanceNotice, maintenanceSwitch} from '../maintenance.js';
import {remove, removeSite} from '../remove.js';
import {siteNotices, sitesOf} from '../site-health.js';

export const title = at => at.name;

export const load = async at => {
  const [router, sites] = await Promise.all([object(at, 'routers'), sitesOf([at.name], at)]);
  // Of services that are made of others, only their own options tell how much each gets.
  const service = router.service && (!router.flow || router.flow.service?.services)
    ? await orElse(get(`${at.protocol}/services/${path(qualified(router.service, router.provider))}`), null) : undefined;
  const flow = router.flow ?? flowOf(router, service);
  if (at.protocol !== 'http') return {router, sites, flow, service, rates: {}};
  const [all, rates] = await Promise.all([traffic('router', [router.name], 120), traffic('server', (flow.service?.servers ?? []).map(one => one.url).slice(0, 8), 30, flow.service?.name)]);
  return {router, sites, flow, service, rates, series: all[router.name]};
};

/** The address that a browser would open, where the rule has one host. */
const open = ({rule = '', tls}) => {
  const [host, more] = [...rule.matchAll(/Host\(`([^`]+)`/g)].map(match => match[1]);
  const start = rule.match(/Path(?:Prefix)?\(`([^`]+)`/)?.[1] ?? '/';
  return host && !more && h('a', {class: 'button', href: `http${tls ? 's' : ''}://${host}${encodeURI(start)}`, rel: 'noreferrer', target: '_blank'}, 'Open in a tab');
};

export const view = ({router, sites, flow, service, rates, series}, at) => [
  h('div', {class: 'tools'}, h('h1', {}, flow.maintenance ? icon('warn', 'in maintenance') : stateIcon(router, at, 'routers', sites[0]), ' ', name(router.name)),
    at.protocol === 'http' && open(router), writable({...router, name: flow.origin ?? router.name}, at, 'routers', at.protocol === 'http' ? removeSite : remove),
    at.protocol === 'http' && router.provider !== 'internal' && maintenanceSwitch(flow.origin ?? router.name, flow.maintenance)),
  flow.maintenance && maintenanceNotice(router.name),
  faults(router, 'If it has a guard, it rejects its requests. Otherwise they go to the next matching router, or get 404.'),
  siteNotices(sites, [...router.error ?? [], 'is in maintenance']),
  flowView(flow, router, at, {rates, service, site: sites[0]}),
  series && figures(series),
  h('div', {class: 'halves'},
    h('section', {}, h('h2', {}, 'Active configuration'), h('pre', {class: 'source-text'}, written(optionsOf(router)))),
    h('section', {}, h('h2', {}, 'Source'), source(router))),
].flat().filter(Boolean);
