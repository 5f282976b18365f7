// Takes an object out of the cluster, after its difference was seen.
import {send} from './api.js';
import {diff} from './diff.js';
import {h} from './element.js';
import {isolate} from './text.js';
import {dialog, everywhere, withToken} from './token.js';
import {toast} from './ui.js';

/** @param {string} place `http/routers/NAME`, encoded. */
export const remove = place => withToken(async () => {
  const {changes, warnings = []} = await send('DELETE', `config/${place}`, undefined, {dryRun: true});
  const name = decodeURIComponent(place.split('/').at(-1));
  const answer = await dialog(`Remove ${name}?`, [h('p', {}, 'The history keeps it, so this can be undone.'), warnings.map(one => h('p', {class: 'notice'}, isolate(one))),
    h('div', {class: 'scroll', tabindex: 0}, diff(changes))], [['', 'Cancel'], ['remove', 'Remove', 'main']]);
  if (answer !== 'remove') return;
  const done = await send('DELETE', `config/${place}`, undefined, {wait: 'all'});
  toast(`${name} is removed${everywhere(done ?? {})}.`);
  location.hash = '#/history';
});
