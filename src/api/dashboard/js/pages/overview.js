// The page for the wall: how much passes, who carries it, what is wrong.
import {orElse, page, traffic} from '../api.js';
import {sparkline} from '../chart.js';
import {peerList} from '../peers.js';
import {h} from '../element.js';
import {figures} from '../figures.js';
import {verdict} from '../health.js';
import {icon} from '../icons.js';
import {errorsOf, rateOf, tableHead} from '../columns.js';
import {link, number, sentence} from '../text.js';
import * as first from './first.js';
import {byCause, entry} from './problems.js';

export const title = () => 'Overview';

/** The first problems, one for each cause, and the number of all causes. */
const firstProblems = async ({problems}) => {
  const found = await orElse(page('problems', {per_page: 200}), null);
  if (!found) return null;
  const causes = byCause(found.body);
  return {body: causes, total: found.total > found.body.length ? problems.bad + problems.warn : causes.length};
};

export const load = async ({summary}) => {
  if (summary.counts.routers === 0) return {empty: true, wrong: summary.problems?.bad && await firstProblems(summary)};
  const [all, wrong, busiest] = await Promise.all([traffic('all', ['all'], 240), firstProblems(summary),
    page('http/routers', {provider: '!internal', sortBy: 'rate', direction: 'desc', per_page: 8})]);
  return {all: all.all, wrong, busiest: busiest.body, rates: await traffic('router', busiest.body.map(one => one.name))};
};

const busy = (router, series) => h('tr', {},
  h('th', {scope: 'row'}, link('routers', router.name)),
  h('td', {class: 'line'}, series && sparkline(series)), h('td', {class: 'number'}, series ? rateOf(series) : '–'),
  h('td', {class: 'number'}, series ? errorsOf(series) : '–'), h('td', {class: 'number slow'}, series?.rate.at(-1) > 0 ? number(series.p99) : '–'));

const worst = wrong => !wrong ? h('p', {class: 'empty'}, 'This peer does not report them.') : list(wrong);
const list = ({body, total}) => !total ? h('p', {class: 'empty'}, icon('well', ''), ' Nothing is wrong.')
  : h('ul', {class: 'problems short'}, body.slice(0, 5).map(one => entry(one, true)),
    total > 5 && h('li', {}, h('span'), h('a', {href: '#/problems'}, `${total - 5} more`)));

const advice = ({level, remedy}) => remedy && h('p', {class: `notice ${level}`}, icon(level, ''), h('span', {}, sentence(remedy)), h('a', {href: '#/peers'}, 'Go to Peers'));

export const view = ({empty, all, wrong, busiest, rates}, at) => {
  const {summary} = at;
  const wanted = advice(verdict(summary));
  if (empty) return [wanted, wrong && list(wrong), ...first.view(at)].filter(Boolean);
  return [h('h1', {class: 'unseen'}, 'Overview'), wanted, all && figures(all, summary.traffic), ...peerList(summary),
    h('div', {class: 'halves'},
      h('section', {}, h('h2', {}, h('a', {href: '#/problems'}, 'Problems')), worst(wrong)),
      h('section', {}, h('h2', {}, h('a', {href: '#/routers?sort=rate'}, 'Busiest routers')), h('table', {class: 'busy'},
        tableHead({Router: '', 'Last hour': 'line', 'req/s': 'number', Errors: 'number', 'p99 ms': 'number slow'}),
        h('tbody', {}, busiest.map(router => busy(router, rates[router.name]))))))].filter(Boolean);
};
