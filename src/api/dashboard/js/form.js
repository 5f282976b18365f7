// One-line forms that search a list or change it.
import {page} from './api.js';
import {EXACT, h} from './element.js';
import {isolate, number} from './text.js';
import {refresh} from './ui.js';

const ROWS_MAX = 100;

/** @param {SubmitEvent} event @returns {Record<string, string>} */
export const submitted = event => {
  event.preventDefault();
  return Object.fromEntries([...new FormData(event.target)].map(([name, value]) => [name, String(value).trim()]));
};

/** @param {string} name @param {string} label @param {object} [more] */
export const field = (name, label, more) => h('input', {name, 'aria-label': label, placeholder: label, ...EXACT, ...more});

/**
 * The list at `endpoint`, below a form that searches it. `shown` says which rows of a long list are shown: the `first` or the `newest`.
 * @template Item
 * @param {{endpoint: string, title: string, label: string, shown: string, row: (item: Item) => Node}} options
 */
export const searchedList = ({endpoint, title, label, shown, row}) => {
  let search = '';
  /** @param {SubmitEvent} event */
  const find = event => {
    search = submitted(event).search;
    refresh();
  };
  return {
    load: () => page(endpoint, {search, per_page: ROWS_MAX}),
    /** @param {{body: Item[], total: number}} found @param {(string|Node)[]} hint */
    view: ({body, total}, hint) => [
      h('form', {class: 'question', onsubmit: find}, field('search', label, {type: 'search'}), h('button', {}, 'Find')),
      h('section', {class: 'part'},
        h('h2', {}, search ? [`${title} for `, isolate(search)] : `Current ${title.toLowerCase()}`, h('span', {class: 'count'}, number(total))),
        h('p', {class: 'hint'}, total > ROWS_MAX && `The ${shown} ${ROWS_MAX} are shown. `, hint),
        h('ul', {class: 'problems'}, body.map(row)))],
  };
};
