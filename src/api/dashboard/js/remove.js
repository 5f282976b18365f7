// Takes an object out of the cluster, after its difference was seen.
import {Refusal, send, tagOf} from './api.js';
import {diff} from './diff.js';
import {h} from './element.js';
import {stored} from './save.js';
import {companions, loadEntryPoints} from './site.js';
import {isolate} from './text.js';
import {dialog, everywhere, withToken} from './token.js';
import {toast} from './ui.js';

const nameAt = place => decodeURIComponent(place.split('/').at(-1));

/** @param {string} name @param {(query: object) => Promise<object>} write */
const confirmed = (name, write) => withToken(async () => {
  const {changes, warnings = []} = await write({dryRun: true});
  const answer = await dialog(`Remove ${name}?`, [h('p', {}, 'The history keeps it, so this can be undone.'), warnings.map(one => h('p', {class: 'notice'}, isolate(one))),
    h('div', {class: 'scroll', tabindex: 0}, diff(changes))], [['', 'Cancel'], ['remove', 'Remove', 'main']]);
  if (answer !== 'remove') return;
  const done = await write({wait: 'all'});
  toast(`${name} is removed${everywhere(done ?? {})}.`);
  location.hash = '#/history';
});

/** @param {string} place `http/services/NAME`, encoded. */
export const remove = place => confirmed(nameAt(place), query => send('DELETE', `config/${place}`, undefined, query));

/** Removes an HTTP router with the objects that belong to it, and only those that the dialog has shown. */
export const removeSite = place => {
  const name = nameAt(place);
  let shown;
  return confirmed(name, async query => {
    const tag = await tagOf('config');
    const others = await companions(name, (await stored(place)).body, null, await loadEntryPoints());
    if (query.dryRun) shown = JSON.stringify(others);
    if (shown !== JSON.stringify(others)) throw new Refusal({status: 412, detail: `${name} has changed meanwhile. Nothing was removed.`});
    return send('PATCH', 'config', {http: {...others, routers: {...others.routers, [name]: null}}}, query, tag);
  });
};
