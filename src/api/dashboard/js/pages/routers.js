// All routers.
import {traffic} from '../api.js';
import {h} from '../element.js';
import {listPage} from '../list-page.js';
import {kindAt, stateIcon} from '../objects.js';
import {TRAFFIC_COLUMNS} from '../columns.js';
import {sitesOf} from '../site-health.js';
import {isolate, link, shortName, rule} from '../text.js';

/** Of the rows in view, worst first. */
let sites = [];
const extra = async (names, at) => {
  const [rates, found] = await Promise.all([at.protocol === 'http' ? traffic('router', names) : {}, sitesOf(names, at)]);
  sites = found;
  return rates;
};

const first = at => router => [stateIcon(router, at, 'routers', sites.find(one => one.router === router.name)), link(kindAt(at, 'routers'), router.name, {title: router.name})];
const asks = router => router.error ? h('span', {class: 'badge bad'}, isolate(router.error[0])) : router.rule ? rule(router.rule) : `everything on ${(router.using ?? []).join(', ')}`;

export const {title, load, view, open} = listPage({
  title: 'Routers', kind: 'routers', protocols: ['http', 'tcp', 'udp'], path: ({protocol}) => `${protocol}/routers`, hint: 'Name, host, path, service or server',
  filters: ['status', 'provider', 'entryPoint'],
  action: ({protocol}) => h('a', {class: 'button', href: protocol === 'http' ? '#/edit' : `#/write/${protocol}/routers`}, 'New router'),
  columns: at => [
    {title: 'Name', sort: 'name', kind: 'first', cell: first(at)},
    {title: 'Matches', kind: 'takes', cell: asks},
    {title: 'Service', sort: 'service', kind: 'to', cell: router => shortName(router.service ?? '', router.provider)},
    ...TRAFFIC_COLUMNS,
  ],
  extra,
});
