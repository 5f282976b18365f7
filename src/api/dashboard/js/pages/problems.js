// What is wrong, worst first, each with its place and what to do.
import {get, page, passing} from '../api.js';
import {h} from '../element.js';
import {icon} from '../icons.js';
import {siteNotices} from '../site-health.js';
import {ago, isolate, sentence} from '../text.js';
import {refresh} from '../ui.js';

export const title = () => 'Problems';

/** Notes cost the peer a pass over all sites, so they are read again only after a change, and at most this often, in ms. */
const NOTES_INTERVAL = 5000;
let notes = {body: [], total: 0, time: 0};
export const load = ({summary: {revision}}) => {
  // A note about failed requests ends without a new revision. A long list is too expensive to poll.
  const isShort = notes.total > 0 && notes.total === notes.body.length;
  if ((notes.revision !== revision || isShort) && Date.now() - notes.time > NOTES_INTERVAL) {
    notes.time = Date.now();
    page('sites', {state: 'note', per_page: 50}).then(found => {
      notes = {...notes, ...found, revision};
      return refresh();
    }).catch(passing);
  }
  return get('problems', {per_page: 200}).then(byCause);
};

/** One problem for each cause, with the others as its `parts`. */
export const byCause = problems => {
  const ids = new Set(problems.map(one => one.id));
  const causes = problems.filter(one => !ids.has(one.partOf));
  return causes.map(one => ({...one, parts: problems.filter(other => other.partOf === one.id)}));
};

/** Things that have a page; others have a place in a file. */
const PAGES = ['routers', 'services', 'middlewares', 'certificates'];
const address = ({kind, name, protocol}) => ['peers', 'sets'].includes(kind) ? `#/${kind}`
  : PAGES.includes(kind) ? `#/${['tcp', 'udp'].includes(protocol) ? `${protocol}/` : ''}${kind}/${encodeURIComponent(name)}` : undefined;

export const entry = (one, short) => h('li', {},
  icon(one.severity, one.severity === 'bad' ? 'stops requests' : 'needs attention'),
  h('div', {}, h('a', {href: address(one.object)}, isolate(one.title)), h('p', {}, isolate(one.detail)),
    one.sites?.length > 0 && h('p', {}, 'Affects ', isolate(one.sites.join(', '))),
    !short && one.parts?.map(other => h('p', {class: 'hint'}, 'Also: ', h('a', {href: address(other.object)}, isolate(other.title)), '. ', isolate(other.detail))),
    !short && one.peers && h('p', {class: 'hint'}, 'Reported by ', isolate(one.peers.join(', '))),
    !short && one.hint && h('p', {class: 'hint'}, sentence(one.hint)),
    !short && one.object.kind === 'routers' && one.object.protocol === 'http' && h('p', {}, h('a', {class: 'hint', href: `#/requests?router=${encodeURIComponent(one.object.name)}`}, 'Its requests')),
    !short && one.source?.file && h('code', {class: 'source'}, isolate(one.source.file), one.source.line > 0 && `:${one.source.line}`)),
  ago(one.since));

const part = (title, problems) => problems.length > 0 && h('section', {class: 'part'}, h('h2', {}, title, h('span', {class: 'count'}, problems.length)),
  h('ul', {class: 'problems'}, problems.map(one => entry(one))));

export const view = problems => [
  h('h1', {}, 'Problems'),
  problems.length ? [part('Stops requests', problems.filter(one => one.severity === 'bad')),
    part('Needs attention', problems.filter(one => one.severity === 'warn'))].filter(Boolean)
    : !notes.total && h('div', {class: 'empty large'}, icon('well', ''), h('h2', {}, 'Nothing is wrong'),
      h('p', {}, 'Problems that need attention appear here.')),
  notes.total > 0 && h('section', {class: 'part'}, h('h2', {}, 'Sites with notes', h('span', {class: 'count'}, notes.total)), siteNotices(notes.body)),
].flat().filter(Boolean);
