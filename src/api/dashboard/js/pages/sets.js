// What `pontoon apply` has written, and what the watches of its changes have seen.
import {get} from '../api.js';
import {h} from '../element.js';
import {badge, icon} from '../icons.js';
import {rollBack} from '../rollback.js';
import {ago, duration, isolate, link, number, plural} from '../text.js';

/**
 * @typedef {{successes: number, errors: number, clientErrors: number, rejections: number}} Counts
 * @typedef {{subject: string, assessment: string, before: Counts, after: Counts, example: string|null}} Evidence
 * @typedef {{set: string, revision: number, state: string, reason: string, startedMs: number, durationMs: number,
 *   evidence: Evidence[], omitted: number, missingPeers: string[]}} Watch
 * @typedef {{name: string, revision: number, time: string, author: string, objects: string[], edited: string[], watches: Watch[]}} NamedSet
 */

export const title = () => 'Sets';
export const load = () => get('sets');

const OBJECTS_MAX = 20;
const STATES = {
  running: ['drain', 'is being watched'], passed: ['well', 'has passed its watch'], inconclusive: ['gone', 'was not judged'],
  superseded: ['gone', 'was superseded'], rolledBack: ['warn', 'was rolled back'], rollbackProposed: ['bad', 'fails, and is still active'],
};
const ASSESSMENTS = {
  failing: ['bad', 'began to fail'], failedBefore: ['warn', 'was already failing'], tooLittleTraffic: ['gone', 'had too little traffic'], working: ['ok', 'works'],
};

/** @param {Counts} counts */
const failures = ({successes, errors, clientErrors, rejections}) =>
  `${number(errors + clientErrors)} of ${number(successes + errors + clientErrors + rejections)}`;

/** @param {Evidence} evidence */
const finding = ({subject, assessment, before, after, example}) => {
  const [state, text] = assessment === 'working' && after.successes === 0 ? ['gone', 'rejects its requests'] : ASSESSMENTS[assessment];
  return h('li', {}, badge(state, [isolate(subject), ` ${text}: ${failures(after)} failed, before the change ${failures(before)}`]),
    example && assessment !== 'working' && h('p', {class: 'hint'}, 'For example: ', isolate(example)));
};

/** @param {number} revision */
const inHistory = revision => h('a', {href: `#/history?revision=${revision}`}, `Revision ${revision}`);

/** @param {Watch} watch */
const report = ({set, revision, state, reason, startedMs, durationMs, evidence, omitted, missingPeers}) => h('div', {class: 'watch'},
  h('p', {}, inHistory(revision), ` ${STATES[state][1]}`,
    state === 'running' ? ` for another ${duration(Math.max(1, (startedMs + durationMs - Date.now()) / 1000))}` : [': ', isolate(reason)], '.'),
  evidence.length > 0 && h('ul', {class: 'plain-list'}, evidence.map(finding), omitted > 0 && h('li', {}, `${number(omitted)} more`)),
  missingPeers.length > 0 && h('p', {class: 'hint'}, 'No final counts from ', isolate(missingPeers.join(', '))),
  state === 'rollbackProposed' && h('button', {'aria-label': `Roll back the set ${set}`, onclick: () => rollBack(revision - 1, set)}, 'Roll back'));

/** @param {string} path Such as `http.routers.shop`. */
const object = path => {
  const [, protocol, kind, name] = path.match(/^(\w+)\.(\w+)\.(.*)$/s);
  const text = isolate(path.replace(/^http\./, ''));
  return ['routers', 'services', 'middlewares'].includes(kind) ? link(`${protocol}/${kind}`, `${name}@cluster`, {}, text) : text;
};

/** @param {NamedSet} set */
const row = ({name, revision, time, author, objects, edited, watches}) => h('li', {}, icon(STATES[watches[0]?.state]?.[0] ?? 'ok', ''),
  h('div', {}, h('h2', {}, isolate(name)),
    h('p', {}, `${plural(objects.length, 'object')}, last written by `, isolate(author), ` in revision ${revision}`),
    h('p', {class: 'objects'}, objects.slice(0, OBJECTS_MAX).map(object), objects.length > OBJECTS_MAX && `${number(objects.length - OBJECTS_MAX)} more`),
    edited.length > 0 && h('p', {}, badge('warn', ['Edited outside the set, until it is applied again: ', isolate(edited.slice(0, OBJECTS_MAX).join(', '))])),
    watches.map(report)),
  ago(time));

/** @param {NamedSet[]} sets */
export const view = sets => [h('h1', {}, title()), sets.length ? h('ul', {class: 'problems sets'}, sets.map(row))
  : h('p', {class: 'empty'}, 'There are no sets. ', h('code', {}, 'pontoon apply --name NAME PATH'), ' writes files as one.')];
