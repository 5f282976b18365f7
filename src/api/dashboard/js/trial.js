// Tries out what a form would write, while it is filled in: a dry run for each state of it.
import {holdsToken, Refusal} from './api.js';
import {diff} from './diff.js';
import {h} from './element.js';
import {badge} from './icons.js';
import {isolate} from './text.js';
import {signIn} from './token.js';
import {refresh} from './ui.js';

/** When typing rests, in ms. */
const DEBOUNCE_MS = 200;

/** @param {(query: object) => Promise<object>} write */
export const trial = write => {
  let [asked, tried, soon] = ['', null, 0];
  return {
    forget: () => { asked = ''; },
    soon: () => {
      clearTimeout(soon);
      soon = setTimeout(refresh, DEBOUNCE_MS);
    },
    /** What a dry run told of `draft`, or why it was refused. */
    of: async (draft, complete) => {
      const now = JSON.stringify([draft, holdsToken()]);
      if (now === asked) return tried;
      asked = now;
      tried = holdsToken() && complete ? await write({dryRun: true}).catch(error => {
        if (!(error instanceof Refusal)) asked = '';
        return error;
      }) : null;
      return tried;
    },
  };
};

/** @param {any} tried @param {Node} mistakes What is said where there are some. */
export const outcome = (tried, mistakes) => h('section', {'aria-label': 'What it would change'}, h('h2', {}, 'What it would change'),
  !holdsToken() ? [h('p', {class: 'hint'}, 'With a token, this is validated as you type.'), h('button', {onclick: signIn}, 'Sign in')]
    : !tried ? h('p', {class: 'empty'}, 'Nothing yet.')
      : tried.errors ? mistakes
        : !tried.changes ? h('p', {}, badge('bad', tried.status === 412 ? 'This name is already in use.' : isolate(tried.message)))
          : !tried.changes.length ? h('p', {class: 'empty'}, 'No changes.')
            : [h('p', {}, badge('ok', 'It would be accepted.')), [...tried.warnings ?? [], ...tried.durable === false ? ['It is lost when this process exits: set cluster.dataDir to store it.'] : []].map(one => h('p', {}, badge('warn', isolate(one)))), diff(tried.changes)]);

/** The button below a form. Without a token nothing could be tried: then it asks for one. */
export const putButton = (tried, name, {quorum}) => [
  h('button', {class: 'main', disabled: !quorum || !name || holdsToken() && !tried?.changes?.length}, 'Apply'),
  h('p', {class: 'hint'}, quorum ? holdsToken() ? 'All peers apply it immediately.' : 'You will be asked for a token.' : 'Without a quorum nothing can be changed.')];
