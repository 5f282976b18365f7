// The table of `pontoon status`: what the visitors of each host get, worst first.
import {page} from '../api.js';
import {tableHead} from '../columns.js';
import {h} from '../element.js';
import {siteIcon, siteNotices} from '../site-health.js';
import {isolate, link, number} from '../text.js';

/** @typedef {import('../site-health.js').Site} Site */

const SHOWN_MAX = 500;
/** The list costs the peer a pass over all sites, so it is read at most this often, in ms, unless the configuration changes. */
const INTERVAL = 5000;

export const title = () => 'Sites';

let last = {time: 0, revision: -1, sites: {body: [], total: 0}};
export const load = async ({summary: {revision}}) => {
  if (last.revision !== revision || Date.now() - last.time > INTERVAL) {
    last = {sites: await page('sites', {per_page: SHOWN_MAX}), time: Date.now(), revision};
  }
  return last.sites;
};

/** @param {Site} site */
const certificateText = ({certificate}) => {
  if (certificate?.state === 'valid' && certificate.notAfter) return `valid until ${certificate.notAfter.split('T')[0]}`;
  return certificate?.state ?? '–';
};

/** @param {Site} site */
const serversText = ({servers}) => {
  if (!servers) return '–';
  return `${servers.usable} of ${servers.total}${servers.untested ? ` (${servers.untested} untested)` : ''}`;
};

/** @param {Site} site */
const row = site => h('tr', {},
  h('th', {scope: 'row'}, isolate(site.host), site.protocol === 'tcp' && ' (TCP)'),
  h('td', {class: 'state'}, siteIcon(site), ' ', site.state),
  h('td', {'data-label': 'Router'}, link(site.protocol === 'tcp' ? 'tcp/routers' : 'routers', site.router)),
  h('td', {'data-label': 'Certificate'}, certificateText(site)),
  h('td', {'data-label': 'Servers'}, serversText(site)),
  h('td', {'data-label': 'HTTP'}, site.http ?? '–'));

/** @param {{body: Site[], total: number}} sites */
export const view = ({body, total}) => [
  h('h1', {}, 'Sites'),
  ...siteNotices(body),
  total === 0 ? h('p', {class: 'empty'}, 'No router serves a site yet. ', h('a', {href: '#/edit'}, 'Add one'))
    : h('table', {class: 'sites'}, tableHead({Site: '', State: '', Router: '', Certificate: '', Servers: '', HTTP: ''}), h('tbody', {}, body.map(row))),
  total > body.length && h('p', {class: 'hint'}, `These are the first ${number(body.length)} of ${number(total)} sites. `, h('code', {}, 'pontoon status'), ' lists all.'),
].filter(Boolean);
