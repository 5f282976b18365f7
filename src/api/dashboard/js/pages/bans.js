// The bans of the cluster: finds, adds and lifts them.
import {path, send} from '../api.js';
import {h} from '../element.js';
import {field, searchedList, submitted} from '../form.js';
import {icon} from '../icons.js';
import {days, duration, isolate, link} from '../text.js';
import {dialog, everywhere, withToken} from '../token.js';
import {refresh, toast} from '../ui.js';

/** @typedef {{address: string, reason: string, until: string, middleware: string|null, stored: boolean}} Ban */

export const title = () => 'Bans';

/** @param {SubmitEvent} event */
const add = event => {
  const {address, length, reason} = submitted(event);
  const form = event.target;
  return withToken(async () => {
    const done = await send('POST', 'bans', {address, duration: length || undefined, reason}, {wait: 'all'});
    toast(done.warnings[0] ?? `${done.addresses[0]} is banned${everywhere(done)}.`);
    form.reset();
    refresh();
  });
};

/** @param {Ban} ban */
const lift = ({address}) => withToken(async () => {
  const text = h('p', {}, 'This lifts every ban within ', isolate(address), ', and forgets the failures that were counted there.');
  if (await dialog('Lift the ban?', [text], [['', 'Cancel'], ['lift', 'Lift', 'main']]) !== 'lift') return;
  const done = await send('DELETE', `bans/${path(...address.split('/'))}`, undefined, {wait: 'all'});
  toast(`The ban of ${address} is lifted${everywhere(done)}.`);
  refresh();
});

/** @param {Ban} ban */
const row = ban => h('li', {}, icon('bad', 'banned'),
  h('div', {}, isolate(ban.address), h('p', {}, isolate(ban.reason), ban.middleware && [', at ', link('middlewares', ban.middleware)],
    `; ends in ${duration(Math.max(0, days(ban.until) * 86400))}`, !ban.stored && '; not stored yet')),
  h('button', {'aria-label': `Lift the ban of ${ban.address}`, onclick: () => lift(ban)}, 'Lift'));

const list = searchedList({endpoint: 'bans', title: title(), label: 'Find an address, a reason or a middleware', shown: 'first', row});
export const load = list.load;

/** @param {{body: Ban[], total: number}} bans */
export const view = bans => [h('h1', {}, title()),
  h('form', {class: 'question', onsubmit: add}, field('address', 'Address or network', {required: true}), field('length', 'Duration (24h)'),
    field('reason', 'Reason'), h('button', {class: 'main'}, 'Ban')),
  ...list.view(bans, ['Bans apply to routers with a middleware such as ', h('code', {}, 'ban: {}'), '.'])];
