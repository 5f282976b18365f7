// Any object of the cluster as text, new or changed: services, middlewares, layer 4, TLS options.
import {holdsToken, path, Refusal, sendText} from '../api.js';
import {EXACT, h} from '../element.js';
import {badge} from '../icons.js';
import {save, stored} from '../save.js';
import {isolate, yaml} from '../text.js';
import {everywhere, withToken} from '../token.js';
import {outcome, putButton, trial} from '../trial.js';
import {refresh, toast} from '../ui.js';

/** To begin with; the hints of a dry run lead on. */
const FIRST = {
  'http/routers': 'rule: Host(`shop.example`)\nservice: shop\nentryPoints:\n  - web',
  'http/services': 'loadBalancer:\n  servers:\n    - url: http://10.0.0.5:8080\n  healthCheck:\n    path: /\n',
  'http/middlewares': 'rateLimit:\n  average: 100\n  burst: 200\n',
  'tcp/routers': 'rule: HostSNI(`*`)\nservice: database\nentryPoints:\n  - postgres\n',
  'tcp/services': 'loadBalancer:\n  servers:\n    - address: 10.0.0.5:5432\n',
  'tcp/middlewares': 'ipAllowList:\n  sourceRange:\n    - 10.0.0.0/8\n',
  'udp/routers': 'service: names\nentryPoints:\n  - dns\n',
  'udp/services': 'loadBalancer:\n  servers:\n    - address: 10.0.0.5:53\n',
  'tls/options': 'minVersion: VersionTLS12\n',
};

let draft = null;
let began = null;
let about = null;

const parse = at => {
  const [section, kind, ...name] = at.name.split('/');
  return {kind: `${section}/${kind}`, name: name.join('/')};
};
const SINGULAR = {routers: 'router', services: 'service', middlewares: 'middleware', options: 'TLS options'};
export const title = at => {
  const {kind, name} = parse(at);
  const [section, kinds] = kind.split('/');
  return name ? `Edit ${name}` : `New ${['tcp', 'udp'].includes(section) ? `${section.toUpperCase()} ` : ''}${SINGULAR[kinds] ?? kind}`;
};

const begin = async at => {
  const {kind, name} = parse(at);
  if (!(kind in FIRST)) throw new Refusal({status: 404, detail: `There are no ${kind}.`});
  if (name && !holdsToken()) throw new Refusal({status: 401});
  began = name ? await stored(`${kind}/${path(name)}`) : {body: null, tag: '*'};
  draft = {kind, name, text: began.body ? `${yaml(began.body).join('\n')}\n` : FIRST[kind]};
  about = location.hash;
  tries.forget();
};
const place = () => `${draft.kind}/${path(draft.name || 'new')}`;
const write = (query, tag) => sendText('PUT', `config/${place()}`, draft.text, query, tag);

const tries = trial(query => write(query, began.body ? undefined : '*'));

export const load = async at => {
  if (about !== location.hash) await begin(at);
  return tries.of(draft, draft.text.trim());
};

const take = name => event => {
  draft[name] = event.target.value;
  tries.soon();
};
const put = event => {
  event.preventDefault();
  withToken(async () => {
    const done = await save(place(), began, draft.text.trimEnd().split('\n'), tag => write({wait: 'all'}, tag));
    if (!done) return;
    about = null;
    if (done === 'theirs') return void refresh();
    toast(`Revision ${done.revision} is active${everywhere(done)}.`);
    const [section, kind] = draft.kind.split('/');
    location.hash = section === 'tls' ? '#/tls' : `#/${section === 'http' ? '' : `${section}/`}${kind}/${encodeURIComponent(`${draft.name}@cluster`)}`;
  });
};

const mistake = one => h('li', {}, badge('bad', [one.line && `Line ${one.line}: `, isolate(one.message), one.hint && ['; ', isolate(one.hint)]]));
export const view = (tried, at) => [h('h1', {}, isolate(title(at))), h('div', {class: 'halves edit'},
  h('form', {onsubmit: put},
    h('div', {class: 'field'}, h('label', {for: 'name'}, 'Name'),
      h('input', {id: 'name', value: draft.name, oninput: take('name'), readonly: Boolean(parse(at).name), required: true, pattern: '[^@]+', ...EXACT})),
    h('div', {class: 'field'}, h('label', {for: 'text'}, 'Options'),
      h('textarea', {id: 'text', rows: 18, oninput: take('text'), 'aria-describedby': 'text-hint', ...EXACT}, draft.text),
      h('p', {id: 'text-hint', class: 'hint'}, 'YAML, as in Traefik’s files.')),
    putButton(tried, draft.name, at.summary)),
  outcome(tried, h('ul', {class: 'plain-list'}, (tried?.errors ?? []).map(mistake))))];
