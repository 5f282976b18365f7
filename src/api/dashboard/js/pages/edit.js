// A router of the cluster, new or changed. What it would change stands beside it.
import {get, holdsToken, orElse, path, Refusal, send, tagOf} from '../api.js';
import {EXACT, h} from '../element.js';
import {badge} from '../icons.js';
import {save, stored} from '../save.js';
import {companions, entryPointFor, entryPointsOf, hostOf, inheritedTls, loadEntryPoints, ruleFor, serverUrl} from '../site.js';
import {isolate} from '../text.js';
import {everywhere, withToken} from '../token.js';
import {outcome, putButton, trial} from '../trial.js';
import {refresh, toast} from '../ui.js';

const words = text => text.split(/[\s,]+/).filter(Boolean);
const own = name => name.replace(/@cluster$/, '');

/** What is in the form, and what it began with. */
let draft = null;
let began = null;
let about = null;
let entryPoints = [];
let resolvers = [];

export const title = at => at.name ? `Edit ${at.name}` : 'New router';

const begin = async at => {
  if (at.name && !holdsToken()) throw new Refusal({status: 401});
  entryPoints = await loadEntryPoints();
  resolvers = (await orElse(get('resolvers'), [])).map(one => one.name);
  began = at.name ? await stored(`http/routers/${path(own(at.name))}`) : {body: null, tag: '*'};
  if (at.name && !began.body) throw new Refusal({status: 404, detail: `${at.name} no longer exists.`});
  const {rule = '', service = '', middlewares = [], priority = '', tls, ...more} = began.body ?? {};
  const active = tls ?? inheritedTls(more.entryPoints ?? [], entryPoints);
  const hosts = [...rule.matchAll(/Host\(`([^`]+)`\)/g)].map(match => match[1]);
  // A rule with more than hosts has no field for the domain.
  draft = {name: own(at.name), rule, service, middlewares: middlewares.join(' '), entryPoints: (more.entryPoints ?? []).join(' '), priority: String(priority),
    tls: Boolean(active), certResolver: active?.certResolver ?? '', domain: rule === ruleFor(hosts) ? hosts.join(', ') : null};
  if (!at.name) {
    const url = at.query.get('url') ?? '';
    setDomain(url.startsWith('/') ? '' : url);
    setTls(draft.tls || url.startsWith('https:') || Boolean(entryPointFor(entryPoints, false)?.http?.redirections));
  }
  about = location.hash;
  tries.forget();
};

/** The name and the rule follow the domain, until somebody changes them. */
const setDomain = text => {
  const derived = domain => {
    const hosts = words(domain).map(hostOf);
    return [began.body ? draft.name : (hosts[0] ?? '').replace(/^\*\./, '').replaceAll('.', '-'), ruleFor(hosts)];
  };
  const [before, after] = [draft.domain, text].map(derived);
  ['name', 'rule'].forEach((name, at) => { if ([before[at], began.body?.[name]].includes(draft[name])) draft[name] = after[at]; });
  draft.domain = text;
};
/** HTTPS exchanges the usual entry points, and names none where the default is right. It brings a resolver along. */
const setTls = secure => {
  const [before, after] = [!secure, secure].map(one => entryPointFor(entryPoints, one)?.name);
  const named = words(draft.entryPoints);
  if (after && (!named.length || named.includes(before))) {
    const wanted = [...new Set([...named.filter(name => name !== before), after])].join(' ');
    draft.entryPoints = wanted === entryPoints.filter(one => one.asDefault).map(one => one.name).join(' ') ? '' : wanted;
  }
  draft.tls = secure;
  if (!began.body?.tls) draft.certResolver = inherited()?.certResolver || resolvers[0] || '';
};
const inherited = () => inheritedTls(words(draft.entryPoints), entryPoints);
/** A router's `tls` replaces all of its entry point's, so it has one only if it differs, and then repeats the rest. */
const tlsOptions = written => !written && inherited() && (inherited().certResolver ?? '') === draft.certResolver ? undefined
  : {...written ?? inherited(), certResolver: draft.certResolver || undefined};

/** Addresses of servers in the place of a service make a service of the same name. */
const servers = () => words(draft.service).some(serverUrl) ? words(draft.service).map(word => ({url: serverUrl(word) ?? word})) : null;
/** Options that the form does not know stay as they are. */
const router = () => {
  const {tls, ...rest} = began.body ?? {};
  const made = {...rest, rule: draft.rule, service: servers() ? draft.name : draft.service.trim(), entryPoints: words(draft.entryPoints), middlewares: words(draft.middlewares),
    priority: Number(draft.priority) || undefined, tls: draft.tls ? tlsOptions(tls) : undefined};
  return Object.fromEntries(Object.entries(made).filter(([, value]) => value !== undefined && value.length !== 0));
};

const place = () => `http/routers/${path(draft.name || 'new')}`;
/** The merge patch (RFC 7396) that makes `after` of `before`: what is gone is taken out by `null`, at any depth. */
const patch = (before, after) => [before, after].every(value => value?.constructor === Object)
  ? Object.fromEntries(Object.keys({...before, ...after}).map(key => [key, patch(before[key], after[key]) ?? null])) : after;
/** A router with its service and its redirect is one change. The document's tag guards it, if the router still has `tag`. */
const write = async (query, tag) => {
  const name = draft.name || 'new';
  const document = query.dryRun ? undefined : await tagOf('config');
  const now = await stored(place());
  if (tag && now.tag !== tag) throw new Refusal({status: 412});
  const others = {...await companions(name, now.body, router(), entryPoints), ...servers() && {services: {[name]: {loadBalancer: {servers: servers()}}}}};
  if (!Object.keys(others).length) return send('PUT', `config/${place()}`, router(), query, tag);
  return send('PATCH', 'config', {http: {...others, routers: {...others.routers, [name]: patch(now.body, router())}}}, query, document);
};

const tries = trial(query => write(query, began.body ? undefined : '*'));

export const load = async at => {
  if (about !== location.hash) await begin(at);
  return tries.of(draft, draft.rule && draft.service);
};

const take = (name, read) => event => {
  ({domain: setDomain, tls: setTls}[name] ?? (value => { draft[name] = value; }))(read(event.target));
  tries.soon();
};
/** Mistakes name the object; which field is meant stands in their words. */
const FIELDS = [['entryPoints', /entry ?point/i], ['middlewares', /middleware/i], ['service', /service|server|url/i], ['priority', /priority/i], ['rule', /./]];
const fieldOf = ({message}) => FIELDS.find(([, words]) => words.test(message))?.[0];
const field = (name, label, hint, errors, more) => {
  const wrong = errors.filter(one => fieldOf(one) === name);
  return h('div', {class: 'field'}, h('label', {for: name}, label),
    h('input', {id: name, value: draft[name], oninput: take(name, one => one.value), 'aria-invalid': wrong.length > 0 && 'true', 'aria-describedby': `${name}-hint`, ...EXACT, ...more}),
    h('p', {id: `${name}-hint`, class: 'hint'}, wrong.length ? wrong.map(one => badge('bad', [isolate(one.message), one.hint && ['; ', isolate(one.hint)]])) : hint));
};

const httpsHint = () => !entryPointFor(entryPoints, true) ? badge('warn', 'No entry point listens on port 443 or is named websecure: choose one below.')
  : entryPointFor(entryPoints, false) ? 'Plain HTTP is redirected to it.' : '';
const resolverField = () => h('div', {class: 'field'}, h('label', {for: 'certResolver'}, 'Certificate'),
  h('select', {id: 'certResolver', onchange: take('certResolver', one => one.value)}, [...new Set([...resolvers, draft.certResolver, ''])].map(name =>
    h('option', {value: name, selected: name === draft.certResolver}, name ? `Obtain one from ${name}` : 'Use an existing one'))));

const put = event => {
  event.preventDefault();
  withToken(async () => {
    const done = await save(place(), began, router(), tag => write({wait: 'all'}, tag));
    if (!done) return;
    about = null;
    if (done === 'theirs') return void refresh();
    toast(`Revision ${done.revision} is active${everywhere(done)}.`);
    location.hash = `#/routers/${encodeURIComponent(`${draft.name}@cluster`)}`;
  });
};

export const view = (tried, at) => {
  const errors = tried?.errors ?? [];
  return [h('h1', {}, isolate(title(at))), h('div', {class: 'halves edit'},
    h('form', {onsubmit: put},
      draft.domain !== null && field('domain', 'Domain', 'The names that visitors type: shop.example, www.shop.example', errors),
      field('service', 'Server', 'Its address, as 10.0.0.5:8080; several URLs; or the name of a service, with @provider unless it belongs to the cluster.', errors),
      h('div', {class: 'field'}, h('label', {class: 'check'}, h('input', {type: 'checkbox', checked: draft.tls, onchange: take('tls', one => one.checked)}), ' HTTPS'),
        draft.tls && !at.name && h('p', {class: 'hint'}, httpsHint())),
      h('div', {}, draft.tls && resolverField()),
      h('h2', {}, 'Details'),
      field('name', 'Name', 'It becomes NAME@cluster.', errors, {readonly: Boolean(at.name), required: true, pattern: '[^@]+'}),
      field('rule', 'Rule', 'Traefik’s rules: Host(`shop.example`) && PathPrefix(`/cart`)', errors),
      field('entryPoints', 'Entry points', `Empty means ${entryPointsOf([], entryPoints).map(one => one.name).join(' ')}. Available: ${entryPoints.map(one => one.name).join(' ')}`, errors),
      field('middlewares', 'Middlewares', 'Optional; run in this order.', errors),
      field('priority', 'Priority', 'Higher is tried first; by default, the length of the rule.', errors, {inputmode: 'numeric', pattern: '-?[0-9]*'}),
      putButton(tried, draft.name, at.summary)),
    outcome(tried, h('p', {}, badge('bad', 'It would be rejected. See the errors at the fields.'))))];
};
