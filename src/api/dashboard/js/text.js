// Numbers, times and foreign text, as people read them.
import {h} from './element.js';

const grouped = new Intl.NumberFormat('en', {maximumFractionDigits: 0});
export const number = value => grouped.format(value);
export const rate = value => value > 0 && value < 9.95 ? value.toFixed(1) : number(value);
export const percent = (part, whole) => {
  const value = whole > 0 ? 100 * part / whole : 0;
  return `${value === 0 ? 0 : value < 1 ? value.toFixed(2) : value < 10 ? value.toFixed(1) : Math.round(value)} %`;
};
export const plural = (count, one, many = one + 's') => `${number(count)} ${count === 1 ? one : many}`;

const UNITS = [['d', 86400], ['h', 3600], ['min', 60], ['s', 1]];
export const duration = seconds => {
  const [unit, size] = UNITS.find(([, size]) => seconds >= size * 1.5) ?? UNITS[3];
  return `${Math.round(seconds / size)} ${unit}`;
};
const since = time => (Date.now() - new Date(time)) / 1000;
export const ago = time => time && h('time', {datetime: time, title: new Date(time).toLocaleString()}, `${duration(since(time))} ago`);
export const days = time => -since(time) / 86400;

/** Characters that are invisible, or that turn what follows round. */
const HIDDEN = /([\u0000-\u001f\u007f-\u009f\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff])/;
/** Text of others. Hosts and paths are read from the left whatever their letters, as in a browser's address; what would hide is shown. */
export const isolate = text => h('bdi', {dir: 'ltr'}, String(text).split(HIDDEN).map((part, at) => at % 2
  ? h('span', {class: 'hidden-character'}, `U+${part.codePointAt(0).toString(16).toUpperCase().padStart(4, '0')}`) : part));

/** `shop@file`: the provider steps back. */
export const name = text => {
  const at = text.lastIndexOf('@');
  return at < 0 ? isolate(text) : [isolate(text.slice(0, at)), h('span', {class: 'provider'}, text.slice(at))];
};

/** A link to the page of an object. */
export const link = (kind, text, more, shown = name(text)) => h('a', {href: `#/${kind}/${encodeURIComponent(text)}`, ...more}, shown);

/** The name of the provider of `NAME@PROVIDER`. */
export const providerOf = text => text.slice(text.lastIndexOf('@') + 1);
/** What an object of `provider` calls `text`, as everybody does: with its provider. */
export const qualified = (text, provider) => text.includes('@') ? text : `${text}@${provider}`;
/** As seen from an object of `provider`: its own neighbours need none. */
export const shortName = (text, provider) => name(text.endsWith(`@${provider}`) ? text.slice(0, -provider.length - 1) : text);

/** A rule, with what it asks for before what it is made of. */
export const rule = text => h('code', {class: 'rule'}, text.split(/`([^`]*)`/).map((part, at) => at % 2 ? ['`', h('b', {}, isolate(part)), '`'] : part));

/** A sentence of the API, which puts names and commands in backticks. */
export const sentence = text => text.split(/`([^`]*)`/).map((part, at) => at % 2 ? h('code', {}, isolate(part)) : isolate(part));

/** Texts that YAML would take for something else without quotes. */
const ODD = /^$|^[-?:,[\]{}#&*!|>'"%@`\s]|^(true|false|null|yes|no|on|off|y|n|~)$|^[\d.+-]+$|: |:$| #|[\s\u0000-\u001f]$|[\u0000-\u0009\n\r]/i;
const scalar = value => typeof value === 'string' && ODD.test(value) ? JSON.stringify(value) : String(value);

/** An object as YAML, for reading, comparing and changing. @returns {string[]} */
export const yaml = (value, indent = '') => Object.entries(value ?? {}).flatMap(([key, inner]) => {
  const head = indent + (Array.isArray(value) ? '-' : `${scalar(key)}:`);
  if (inner === null || typeof inner !== 'object') return [`${head} ${scalar(inner)}`];
  const lines = yaml(inner, `${indent}  `);
  if (!lines.length) return [`${head} ${Array.isArray(inner) ? '[]' : '{}'}`];
  return Array.isArray(value) ? [`${head} ${lines[0].trim()}`, ...lines.slice(1)] : [head, ...lines];
});
export const written = value => yaml(value).map(line => [isolate(line), '\n']);
