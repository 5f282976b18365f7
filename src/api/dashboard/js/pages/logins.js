// The sessions of the middleware `oidc`: finds and ends them.
import {path, send} from '../api.js';
import {h} from '../element.js';
import {searchedList} from '../form.js';
import {icon} from '../icons.js';
import {ago, days, duration, isolate, link} from '../text.js';
import {dialog, withToken} from '../token.js';
import {refresh, toast} from '../ui.js';

/** @typedef {{id: string, user: string, subject: string, middleware: string, since: string, until: string}} Login */

export const title = () => 'Logins';

/** @param {Login} login */
const end = ({id, user}) => withToken(async () => {
  const text = h('p', {}, 'While ', isolate(user), ' is logged in at the provider, a new login needs no password.');
  if (await dialog('End the login?', [text], [['', 'Cancel'], ['end', 'End', 'main']]) !== 'end') return;
  await send('DELETE', `logins/${path(id)}`);
  toast(`The login of ${user} has ended.`);
  refresh();
});

/** @param {Login} login */
const row = login => h('li', {}, icon('ok', 'logged in'),
  h('div', {}, isolate(login.user), h('p', {}, 'At ', link('middlewares', login.middleware), ', ', ago(login.since),
    `; expires in ${duration(Math.max(0, days(login.until) * 86400))}`)),
  h('button', {'aria-label': `End the login of ${login.user}`, onclick: () => end(login)}, 'End'));

const list = searchedList({endpoint: 'logins', title: title(), label: 'Find a user or a middleware', shown: 'newest', row});
export const load = list.load;

/** @param {{body: Login[], total: number}} logins */
export const view = logins => [h('h1', {}, title()),
  ...list.view(logins, ['Users log in at routers with a middleware ', h('code', {}, 'plugin.oidc'), '.'])];
