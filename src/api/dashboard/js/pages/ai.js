// The AI gateway of all peers: tokens, money and errors by model, key and target, and who is near a limit.
import {get} from '../api.js';
import {h} from '../element.js';
import {figure} from '../figures.js';
import {icon} from '../icons.js';
import {duration, isolate, number, percent, plural} from '../text.js';

export const title = () => 'AI gateway';
// Without a quorum the stored totals cannot be read, and the rest is still shown.
const stored = by => get(`ai/usage?by=${by}`).then(({rows}) => Object.fromEntries(rows.map(row => [row[by], row])), () => ({}));
export const load = async () => {
  const [now, teams, keys, models, ran] = await Promise.all([get('ai'), stored('team'), stored('key'), stored('model'), stored('providerModel')]);
  return {...now, spend: {teams, keys, models, ran}};
};

const ROWS_MAX = 100;
const money = value => value.toLocaleString('en', value > 0 && value < 1 ? {maximumSignificantDigits: 2} : {minimumFractionDigits: 2, maximumFractionDigits: 2});
const cost = row => row.unpricedRequests && !row.cost ? 'no price'
  : `${row.estimatedRequests ? '≈ ' : ''}${money(row.cost ?? 0)}${row.unpricedRequests ? ' + unpriced' : ''}`;
const count = name => row => number(row[name] ?? 0);
const tokens = row => (row.inputTokens ?? 0) + (row.outputTokens ?? 0);
const firstToken = row => row.streams ? `${number(1000 * row.firstTokenSeconds / row.streams)} ms` : '–';
const hits = row => count('cacheHits')(row) + (row.shadowHits ? ` (${number(row.shadowHits)} in shadow)` : '');
const OF_CALLS = [['Cost', cost], ['Calls', count('requests')], ['Errors', count('errors')], ['Tokens in', count('inputTokens')], ['Tokens out', count('outputTokens')],
  ['First token', firstToken]];
const OF_CLIENTS = [...OF_CALLS, ['Cache hits', hits], ['Rejected', count('refused')]];
const OF_SPEND = [...OF_CALLS.filter(([name]) => !['Errors', 'First token'].includes(name)), ['Calls without a price', count('unpricedRequests')],
  ['Estimated calls', count('estimatedRequests')]];

const part = (heading, length, content) => length ? [h('section', {class: 'part'}, h('h2', {}, heading, h('span', {class: 'count'}, length)), content)] : [];
const byTokens = ([, one], [, other]) => tokens(other) - tokens(one);
const newestFirst = ([one], [other]) => other.localeCompare(one);
const table = (heading, first, rows, columns, order = byTokens) => {
  const all = Object.entries(rows ?? {}).sort(order);
  return part(heading, all.length, h('div', {class: 'usage', tabindex: '0', role: 'group', 'aria-label': heading}, h('table', {},
    h('thead', {}, h('tr', {}, [[first], ...columns].map(([name]) => h('th', {scope: 'col'}, name)))),
    h('tbody', {}, all.slice(0, ROWS_MAX).map(([name, row]) => h('tr', {}, h('th', {scope: 'row'}, name ? isolate(name) : 'none'),
      columns.map(([, cell]) => h('td', {}, cell(row)))))))));
};
const list = (heading, rows) => part(heading, rows.length, h('ul', {class: 'problems'}, rows));
const budget = ({owner, source, kind, unit, period, used, limit}) => {
  const [state, word] = used >= 0.95 * limit ? ['bad', 'used up'] : used >= 0.8 * limit ? ['warn', 'near its limit'] : ['ok', 'within its limit'];
  const amounts = unit === 'money' ? `cost ${money(used)} of ${money(limit)}` : `${number(used)} of ${number(limit)} ${unit}`;
  return h('li', {}, icon(state, word), h('div', {}, isolate(source), h('p', {}, `${percent(used, limit)}: ${amounts} in ${period}, as a ${kind}; set by `, isolate(owner))));
};
const rest = ([name, target]) => h('li', {}, icon('warn', 'has failed'),
  h('div', {}, isolate(name), h('p', {}, `Has failed, and is in cooldown for another ${duration(target.restsSeconds)}`,
    ...Object.keys(target.restingModels).slice(0, 10).flatMap((model, place) => [place ? ', ' : ' for ', isolate(model)]))));

export const view = ({usage, targets, budgets, spend}) => {
  if (!usage.models && !usage.days && !Object.keys(targets).length && !budgets.length) return [h('h1', {}, title()), h('div', {class: 'empty large'}, h('h2', {}, 'No model is served'),
    h('p', {}, 'Give a router a service with ', h('code', {}, 'ai: {targets: [{provider: ollama}]}'), ', or try ', h('code', {}, 'pontoon demo --ai'), '.'))];
  const sum = {};
  for (const row of Object.values(usage.models ?? {})) for (const [name, value] of Object.entries(row)) sum[name] = (sum[name] ?? 0) + value;
  return [h('h1', {}, title()),
    h('dl', {class: 'figures'}, figure('Tokens', number(tokens(sum)), ''), figure('Cost', cost(sum), ''), figure('First token', firstToken(sum), sum.streams ? 'mean' : ''),
      figure('Errors', count('errors')(sum), `of ${plural(sum.requests ?? 0, 'call')}`)),
    h('p', {class: 'hint'}, 'All reachable peers, since each started. Each attempt at a target is a call.'),
    ...list('Failing targets', Object.entries(targets).filter(([, target]) => target.restsSeconds).map(rest)),
    ...list('Nearest to a limit', budgets.slice(0, 10).map(budget)),
    ...table('By model', 'Model', usage.models, OF_CLIENTS),
    ...table('By key', 'Key', usage.keys, OF_CLIENTS),
    ...table('By target', 'Target', {...targets, ...usage.targets}, OF_CALLS),
    ...table('Spend by day', 'Day (UTC)', usage.days, OF_SPEND, newestFirst),
    ...table('Spend of 31 days by team', 'Team', spend.teams, OF_SPEND),
    ...table('Spend of 31 days by key', 'Key', spend.keys, OF_SPEND),
    ...table('Spend of 31 days by model', 'Model', spend.models, OF_SPEND),
    ...table('Spend of 31 days by the model that ran', 'Model', spend.ran, OF_SPEND)];
};
