// One-line forms that search a list or change it.
import {EXACT, h} from './element.js';

/** @param {SubmitEvent} event @returns {Record<string, string>} */
export const submitted = event => {
  event.preventDefault();
  return Object.fromEntries([...new FormData(event.target)].map(([name, value]) => [name, String(value).trim()]));
};

/** @param {string} name @param {string} label @param {object} [more] */
export const field = (name, label, more) => h('input', {name, 'aria-label': label, placeholder: label, ...EXACT, ...more});
