// Puts an object of the cluster in force; where somebody else has changed it meanwhile, both are shown.
import {get, orElse, tagged} from './api.js';
import {lines} from './diff.js';
import {h} from './element.js';
import {ago, isolate} from './text.js';
import {dialog} from './token.js';

/** @typedef {{body: object|null, tag: string}} Stored `*` is the tag of what is not there. */
/** @param {string} place `http/routers/NAME`, encoded. @returns {Promise<Stored>} */
export const stored = place => tagged(`config/${place}`).catch(error => { if (error.status === 404) return {body: null, tag: '*'}; throw error; });

const whoever = async place => {
  const path = place.split('/').map(decodeURIComponent).join('.');
  const last = (await orElse(get('config/history', {limit: 100, source: 'cluster'}), [])).find(one => one.objects.some(object => object.path === path));
  return last ? [isolate(last.author || 'Another user'), ' changed it ', ago(last.time), '.'] : 'Another user has changed it.';
};

/** Shows both. @returns {Promise<string>} `mine`, `theirs`, or nothing. */
const choose = async (place, began, theirs, mine) => dialog('It has changed meanwhile', [h('p', {}, await whoever(place), ' Your change has not been applied.'),
  h('div', {class: 'scroll', tabindex: 0},
    h('h3', {}, 'What was changed meanwhile'), lines(began.body, theirs.body),
    h('h3', {}, 'What your version would change'), lines(theirs.body, mine))],
[['', 'Cancel'], ['theirs', 'Start over with theirs'], ['mine', 'Apply mine', 'main']]);

/**
 * @param {string} place @param {Stored} began What the change began with. @param {object|string[]} mine What it should be, or its lines.
 * @param {(tag: string) => Promise<object>} write
 * @returns {Promise<object|undefined|'theirs'>} The answer; `theirs` to begin again; nothing where it was left.
 */
export const save = async (place, began, mine, write) => {
  for (let now = began; ;) {
    try {
      return await write(now.tag);
    } catch (error) {
      if (error.status !== 412) throw error;
      now = await stored(place);
      const chosen = await choose(place, began, now, mine);
      if (chosen !== 'mine') return chosen || undefined;
    }
  }
};
