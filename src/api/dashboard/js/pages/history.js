// Who changed what, and one step back.
import {get, orElse} from '../api.js';
import {diff} from '../diff.js';
import {h} from '../element.js';
import {rollBack} from '../rollback.js';
import {ago, isolate} from '../text.js';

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

/** Only what was written through the API can be rolled back. */
const isWritten = one => (one.source ?? 'cluster') === 'cluster';

const SHOWN = 3;
const VERBS = {
  members: {created: 'joined', changed: 'has a new role or address', deleted: 'left'}, tokens: {deleted: 'revoked'},
  maintenance: {created: 'began', deleted: 'ended'}, bans: {created: 'added', deleted: 'lifted'}, drains: {created: 'began', deleted: 'ended'},
};
const NOUNS = {members: 'peer', maintenance: 'maintenance of', bans: 'ban of', drains: 'drain of', servers: 'state of', serversTransports: 'transport', options: 'options'};
/** With its kind, because a router and its service often have the same name. */
const described = ({path, change}) => {
  const [section, kind, ...name] = path.split('.');
  const protocol = ['http', 'state'].includes(section) ? '' : `${section.toUpperCase()} `;
  return `${protocol}${NOUNS[kind] ?? kind.replace(/s$/, '')} ${name.join('.')} ${VERBS[kind]?.[change] ?? change}`;
};
const tags = one => [' ', one.set && h('span', {class: 'tag'}, 'set ', isolate(one.set)), ' ', one.rolledBack && h('span', {class: 'tag'}, `automatic rollback of ${one.rolledBack}`)];
const what = (objects, omitted = 0) => objects.slice(0, SHOWN).map(described).join(', ')
  + (objects.length > SHOWN ? `, ${objects.length + omitted - SHOWN} more` : '');
const entry = (one, chosen) => h('li', {}, h('a', {href: `#/history?revision=${one.revision}`, 'aria-current': one === chosen && 'true'},
  h('b', {}, one.revision), h('span', {class: 'what'}, isolate(what(one.objects, one.omitted))), h('span', {class: 'who'}, isolate(one.author || 'an unknown user'), tags(one)), ago(one.time)));

export const view = ({history, chosen, changes}) => !history.length
  ? [h('h1', {}, 'History'), h('p', {class: 'empty'}, 'Nothing has been changed yet.')]
  : [h('h1', {}, 'History'),
    h('div', {class: 'history'},
      h('ol', {class: 'revisions'}, history.map(one => entry(one, chosen))),
      h('section', {}, h('div', {class: 'tools'}, h('h2', {}, `Revision ${chosen.revision}`), h('span', {class: 'hint'}, 'by ', isolate(chosen.author || 'an unknown user'), ', ', ago(chosen.time), tags(chosen)),
        !isWritten(chosen) ? h('span', {class: 'tag'}, isolate(chosen.source)) : chosen === history.find(isWritten) ? h('span', {class: 'tag'}, 'active') : h('button', {onclick: () => rollBack(chosen.revision, chosen.set)}, 'Roll back to this')),
        diff(changes)))];
