// A token is asked for where a call needs one, and forgotten with the tab.
import {get, holdsToken, ownLogin, Refusal, setLogin, setToken} from './api.js';
import {h} from './element.js';
import {badge} from './icons.js';
import {isolate} from './text.js';
import {refresh, toast} from './ui.js';

/** Shows `content` above the page until it is answered. @returns {Promise<string>} What the pressed button is worth. */
export const dialog = (title, content, buttons) => new Promise(resolve => {
  const form = h('form', {method: 'dialog'}, h('h2', {id: 'dialog-title'}, title), content,
    h('div', {class: 'buttons'}, buttons.map(([value, text, kind]) => h('button', value ? {value, class: kind}
      : {type: 'button', class: kind, onclick: () => made.close('')}, text))));
  const made = h('dialog', {'aria-labelledby': 'dialog-title', onclose: () => { made.remove(); resolve(made.returnValue); }}, form);
  document.body.append(made);
  made.showModal();
});

const ROLES = {read: 'may read', write: 'may read and change', admin: 'may do everything'};

const welcome = ({name, role, writable}) => `Signed in as ${name}, who ${ROLES[role]}${role !== 'read' && !writable ? '; but this peer accepts no changes: api.writable is false' : ''}.`;

/** Says why a token is not taken; asks until one is, or nobody wants to. */
export const signIn = async () => {
  // Where there are no tokens, there is nothing to ask for.
  const none = await get('tokens/self').catch(error => error.status === 403 ? error : null);
  if (none?.login) {
    setLogin(none.login);
    toast(welcome({...none, name: none.login.user}));
    refresh();
    return true;
  }
  if (none?.status === 403) {
    await dialog('Nothing can be changed here', h('p', {}, isolate(none.message)), [['', 'Close']]);
    return false;
  }
  for (let wrong = ''; ;) {
    const field = h('input', {type: 'password', required: true, autocomplete: 'off', 'aria-describedby': 'token-hint', 'aria-invalid': wrong !== '' && 'true'});
    const answer = await dialog('Sign in', [
      h('label', {class: 'field'}, 'Token', field),
      wrong && h('p', {}, badge('bad', isolate(wrong))),
      h('p', {id: 'token-hint', class: 'hint'}, 'Create one with ', h('code', {}, 'pontoon token create NAME'),
        '. It stays in this tab until you sign out or close it.'),
    ], [['', 'Cancel'], ['in', 'Sign in', 'main']]);
    if (answer !== 'in') return false;
    setToken(field.value.trim());
    try {
      // An older peer does not tell: the first write will.
      const own = await get('tokens/self').catch(error => { if (error.status === 404) return null; throw error; });
      toast(own ? welcome(own) : 'Signed in.');
      refresh();
      return true;
    } catch (error) {
      setToken('');
      wrong = error.message;
    }
  }
};

export const signOut = () => {
  const logout = ownLogin()?.logoutUrl;
  if (logout) location.assign(/^(\/|https?:)/i.test(logout) ? logout : `//${logout}`);
  setToken('');
  toast('Signed out.');
  refresh();
};

const told = error => error instanceof Refusal ? [h('p', {}, isolate(error.message)),
  error.errors?.length > 0 && h('ul', {class: 'plain-list'}, error.errors.map(one => h('li', {}, isolate(one.message), one.hint && [': ', isolate(one.hint)])))]
  : h('p', {}, 'The peer exited or the connection failed before it responded. Check the history: the change may have been applied.');

/** Does `work` with a token; asks for one where there is none. `undefined` where nothing was done. */
export const withToken = async work => {
  if (!holdsToken() && !await signIn()) return undefined;
  try {
    return await work();
  } catch (error) {
    if (error.status === 401) {
      setToken('');
      return withToken(work);
    }
    await dialog(error instanceof Refusal && error.outcome !== 'unknown' ? 'Nothing was changed' : 'The outcome is unknown', told(error), [['', 'Close']]);
    return undefined;
  }
};

/** Where a write is in force, in words: peers that are out of reach follow later. */
export const everywhere = ({applied, peers = []}) => applied === false ? ` at ${peers.filter(one => one.applied).length || 'none'} of the peers; the others catch up when they return`
  : peers.length > 1 ? ', on every peer' : '';
