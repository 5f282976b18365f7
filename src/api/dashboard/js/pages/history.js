// Who changed what, and one step back.
import {get, orElse, send} from '../api.js';
import {diff} from '../diff.js';
import {h} from '../element.js';
import {refresh, toast} from '../ui.js';
import {ago, isolate, plural} from '../text.js';
import {dialog, everywhere, withToken} from '../token.js';

export const title = () => 'History';

/** What a revision changed stays as it is: it is asked for once. */
const known = new Map();
const changesOf = async one => {
  if (!known.has(one.revision)) {
    const told = await orElse(get(`config/history/${one.revision}`), one);
    known.set(one.revision, told.changes ?? told.objects);
  }
  return known.get(one.revision);
};

export const load = async ({query}) => {
  const history = await get('config/history', {limit: 100});
  const chosen = history.find(one => one.revision === Number(query.get('revision'))) ?? history[0];
  return {history, chosen, changes: chosen && await changesOf(chosen)};
};

const back = revision => withToken(async () => {
  const {changes, warnings = []} = await send('POST', 'config/rollback', undefined, {revision, dryRun: true});
  if (!changes.length) return void toast(`The configuration already equals revision ${revision}.`);
  const answer = await dialog(`Roll back to revision ${revision}?`, [h('p', {}, `${plural(changes.length, 'object')} will change. This is written as a new revision, so it can be undone.`),
    warnings.map(one => h('p', {class: 'notice'}, isolate(one))),
    h('div', {class: 'scroll', tabindex: 0}, diff(changes))], [['', 'Cancel'], ['back', `Roll back to ${revision}`, 'main']]);
  if (answer !== 'back') return;
  const done = await send('POST', 'config/rollback', undefined, {revision, wait: 'all'});
  toast(`Revision ${done.revision} has the content of ${revision}${everywhere(done)}.`);
  refresh();
});

/** Only what was written through the API can be rolled back. */
const isWritten = one => (one.source ?? 'cluster') === 'cluster';

const SHOWN = 3;
const OF_MEMBERS = {created: 'joined', changed: 'has a new role or address', deleted: 'left'};
const what = (objects, omitted = 0) => objects.slice(0, SHOWN).map(one => `${one.path.split('.').slice(2).join('.')} ${one.path.startsWith('state.members.') ? OF_MEMBERS[one.change] : one.change}`).join(', ')
  + (objects.length > SHOWN ? `, ${objects.length + omitted - SHOWN} more` : '');
const entry = (one, chosen) => h('li', {}, h('a', {href: `#/history?revision=${one.revision}`, 'aria-current': one === chosen && 'true'},
  h('b', {}, one.revision), h('span', {class: 'what'}, isolate(what(one.objects, one.omitted))), h('span', {class: 'who'}, isolate(one.author || 'an unknown user')), ago(one.time)));

export const view = ({history, chosen, changes}) => !history.length
  ? [h('h1', {}, 'History'), h('p', {class: 'empty'}, 'Nothing has been changed yet.')]
  : [h('h1', {}, 'History'),
    h('div', {class: 'history'},
      h('ol', {class: 'revisions'}, history.map(one => entry(one, chosen))),
      h('section', {}, h('div', {class: 'tools'}, h('h2', {}, `Revision ${chosen.revision}`), h('span', {class: 'hint'}, 'by ', isolate(chosen.author || 'an unknown user'), ', ', ago(chosen.time)),
        !isWritten(chosen) ? h('span', {class: 'tag'}, isolate(chosen.source)) : chosen === history.find(isWritten) ? h('span', {class: 'tag'}, 'active') : h('button', {onclick: () => back(chosen.revision)}, 'Roll back to this')),
        diff(changes)))];
