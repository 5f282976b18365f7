// All middlewares.
import {h} from '../element.js';
import {listPage} from '../list-page.js';
import {kindAt, optionsOf, stateIcon} from '../objects.js';
import {isolate, link, number} from '../text.js';

const first = at => one => [stateIcon(one, at, 'middlewares'), link(kindAt(at, 'middlewares'), one.name, {title: one.name})];
/** Who may come in is nothing for a list. */
const HIDDEN = ['users', 'usersFile'];
const brief = value => Array.isArray(value) ? value.map(brief).join(' ')
  : value && typeof value === 'object' ? Object.entries(value).map(([key, inner]) => `${key}: ${HIDDEN.includes(key) ? '…' : brief(inner)}`).join(', ') : String(value ?? '');
const options = one => one.error ? h('span', {class: 'badge bad'}, isolate(one.error[0])) : h('code', {class: 'rule'}, isolate(brief(Object.values(optionsOf(one))[0])));

export const {title, load, view, open} = listPage({
  title: 'Middlewares', kind: 'middlewares', protocols: ['http', 'tcp'], path: ({protocol}) => `${protocol}/middlewares`, hint: 'Name', filters: ['status', 'provider'],
  action: ({protocol}) => h('a', {class: 'button', href: `#/write/${protocol}/middlewares`}, 'New middleware'),
  columns: at => [
    {title: 'Name', sort: 'name', kind: 'first', cell: first(at)},
    {title: 'Options', kind: 'takes', cell: options},
    {title: 'Type', sort: 'type', kind: 'to', cell: one => one.type},
    {title: 'Routers', kind: 'number rate', cell: one => number(one.usedBy?.length ?? 0)},
  ],
  extra: async () => ({}),
});
