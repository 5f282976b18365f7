// The sessions of the middleware `oidc`: finds and ends them.
import {page, path, send} from '../api.js';
import {h} from '../element.js';
import {field, submitted} from '../form.js';
import {icon} from '../icons.js';
import {ago, days, duration, isolate, link, number} from '../text.js';
import {dialog, withToken} from '../token.js';
import {refresh, toast} from '../ui.js';

/** @typedef {{id: string, user: string, subject: string, middleware: string, since: string, until: string}} Login */

const ROWS_MAX = 100;
let search = '';

export const title = () => 'Logins';
export const load = () => page('logins', {search, per_page: ROWS_MAX});

/** @param {SubmitEvent} event */
const find = event => {
  search = submitted(event).search;
  refresh();
};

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

/** @param {{body: Login[], total: number}} logins */
export const view = ({body, total}) => [h('h1', {}, title()),
  h('form', {class: 'question', onsubmit: find}, field('search', 'Find a user or a middleware', {type: 'search'}), h('button', {}, 'Find')),
  h('section', {class: 'part'}, h('h2', {}, search ? ['Logins for ', isolate(search)] : 'Current logins', h('span', {class: 'count'}, number(total))),
    h('p', {class: 'hint'}, total > ROWS_MAX && `The newest ${ROWS_MAX} are shown. `, 'Users log in at routers with a middleware ', h('code', {}, 'plugin.oidc'), '.'),
    h('ul', {class: 'problems'}, body.map(row)))];
