// Shows that a router is in maintenance, and switches it.
import {path, send} from './api.js';
import {h} from './element.js';
import {badge} from './icons.js';
import {isolate} from './text.js';
import {dialog, everywhere, withToken} from './token.js';
import {refresh, toast} from './ui.js';

/** @param {string} router */
const start = router => withToken(async () => {
  const message = h('input', {'aria-label': 'Message for visitors', placeholder: 'Message for visitors (optional)'});
  const text = h('p', {}, isolate(router), ' will respond with 503 on all peers.');
  if (await dialog('Start maintenance?', [text, message], [['', 'Cancel'], ['start', 'Start', 'main']]) !== 'start') return;
  const done = await send('PUT', `maintenance/${path(router)}`, {message: message.value}, {wait: 'all'});
  toast(`${router} is in maintenance${everywhere(done)}.`);
  refresh();
});

/** @param {string} router */
const end = router => withToken(async () => {
  const done = await send('DELETE', `maintenance/${path(router)}`, undefined, {wait: 'all'});
  toast(`${router} is back in service${everywhere(done)}.`);
  refresh();
});

/** @param {string} router @param {boolean|undefined} isOn */
export const maintenanceSwitch = (router, isOn) => h('button', {onclick: () => (isOn ? end : start)(router)}, isOn ? 'End maintenance' : 'Start maintenance');

/** @param {string} router */
export const maintenanceNotice = router => h('p', {class: 'notice'},
  badge('warn', isolate(`${router} is in maintenance: it responds with 503, and only allowed clients reach the service.`)));
