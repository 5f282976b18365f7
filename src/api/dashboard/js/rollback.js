// Restores an earlier revision, after showing what that changes.
import {send} from './api.js';
import {diff} from './diff.js';
import {h} from './element.js';
import {isolate, plural} from './text.js';
import {dialog, everywhere, withToken} from './token.js';
import {refresh, toast} from './ui.js';

/** @param {number} revision @param {string} [set] Only this set is restored. */
export const rollBack = (revision, set) => withToken(async () => {
  const {changes, warnings = []} = await send('POST', 'config/rollback', undefined, {revision, set, dryRun: true});
  if (!changes.length) return void toast(`The configuration already equals revision ${revision}.`);
  const choice = await dialog(`Roll back ${set ? `the set ${set} ` : ''}to revision ${revision}?`, [
    h('p', {}, `${plural(changes.length, 'object')} will change. This is written as a new revision, so it can be undone.`),
    warnings.map(warning => h('p', {class: 'notice'}, isolate(warning))),
    h('div', {class: 'scroll', tabindex: 0}, diff(changes)),
  ], [['', 'Cancel'], ['back', `Roll back to ${revision}`, 'main']]);
  if (choice !== 'back') return;
  const done = await send('POST', 'config/rollback', undefined, {revision, set, wait: 'all'});
  toast(`Revision ${done.revision} has the content of ${revision}${everywhere(done)}.`);
  refresh();
});
