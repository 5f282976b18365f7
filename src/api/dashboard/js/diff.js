// What a change changes, line by line.
import {h} from './element.js';
import {isolate, yaml} from './text.js';

/** Above this many lines the whole old and the whole new stand below each other. */
const LINES_MAX = 2000;

/** Lines of both, each with `-`, `+` or a space before it: the longest common part stays. @returns {string[][]} */
export const diffLines = (old, fresh) => {
  if (old.length > LINES_MAX || fresh.length > LINES_MAX) return [...old.map(line => ['-', line]), ...fresh.map(line => ['+', line])];
  const common = Array.from({length: old.length + 1}, () => new Uint16Array(fresh.length + 1));
  for (let a = old.length - 1; a >= 0; a--) {
    for (let b = fresh.length - 1; b >= 0; b--) common[a][b] = old[a] === fresh[b] ? common[a + 1][b + 1] + 1 : Math.max(common[a + 1][b], common[a][b + 1]);
  }
  const lines = [];
  for (let a = 0, b = 0; a < old.length || b < fresh.length;) {
    if (a < old.length && b < fresh.length && old[a] === fresh[b]) {
      lines.push([' ', old[a++]]);
      b++;
    } else if (b >= fresh.length || a < old.length && common[a + 1][b] >= common[a][b + 1]) lines.push(['-', old[a++]]);
    else lines.push(['+', fresh[b++]]);
  }
  return lines;
};

const KINDS = {'-': 'del', '+': 'ins', ' ': 'span'};
/** An object, or lines that somebody wrote. */
const text = value => Array.isArray(value) ? value : yaml(value);
export const lines = (before, after) => h('pre', {}, diffLines(text(before), text(after)).map(([sign, line]) => h(KINDS[sign], {}, `${sign} `, isolate(line), '\n')));

/** @param {{path: string, change: string, before?: object, after?: object}[]} changes An older peer tells no more than the path. */
export const diff = changes => changes.map(({path, change, before, after, omitted, hiddenChanges}) => h('section', {class: 'diff'},
  h('h3', {}, isolate(path.replace(/^http\./, '')), h('span', {class: 'tag'}, change)), (before || after) && lines(before, after),
  hiddenChanges && h('p', {class: 'hint'}, 'Changed, but hidden because it may be a secret: ', isolate(hiddenChanges.join(', '))), omitted && h('p', {class: 'hint'}, 'It is too large to be shown here.')));
