// The peers of the cluster: how each is, and who belongs to it.
import {get, Refusal, send} from '../api.js';
import {restoreBackup, saveBackup} from '../backup.js';
import {tableHead} from '../columns.js';
import {h} from '../element.js';
import {verdict} from '../health.js';
import {badge, icon} from '../icons.js';
import {joinForm, oneMore} from '../join.js';
import {peerList} from '../peers.js';
import {duration, isolate, number, sentence} from '../text.js';
import {dialog, withToken} from '../token.js';
import {refresh, toast} from '../ui.js';

export const title = () => 'Peers';
/** 409: a peer that has no cluster. */
export const load = () => get('cluster').catch(error => { if (error instanceof Refusal && error.status === 409) return null; throw error; });

const ACTS = {
  transfer: ({name}) => [`Transfer leadership to ${name}?`, 'Writes wait for about a second; traffic does not.', 'Transfer', `${name} leads.`],
  promote: ({name}) => [`Let ${name} vote?`, 'It then counts toward the quorum, so changes may need one more running peer.', 'Promote to voter', `${name} votes.`],
  demote: ({name}) => [`Demote ${name} to a learner?`, 'It keeps serving and receiving updates, but no longer counts toward the quorum.', 'Demote to learner', `${name} is now a learner.`],
  remove: ({name}) => [`Remove ${name} from the cluster?`, 'Do this with a peer that will not come back. If it does, it can join again from its own page.', 'Remove it', `${name} was removed from the cluster.`],
};
/** What the cluster would refuse is said before anybody is asked. */
const act = (wish, peer) => withToken(async () => {
  const {name} = peer;
  await send('POST', `cluster/${wish}`, undefined, {name, dryRun: true});
  const [question, text, button, told] = ACTS[wish](peer);
  if (await dialog(question, h('p', {}, text), [['', 'Cancel'], ['do', button, 'main']]) !== 'do') return;
  await send('POST', `cluster/${wish}`, undefined, {name});
  toast(told);
  refresh();
});
const button = (wish, text, peer) => h('button', {onclick: () => act(wish, peer), 'aria-label': `${text}: ${peer.name}`}, text);

const drain = ({name}) => withToken(async () => {
  const text = 'It leaves the DNS answers and address records, gives up its floating addresses and fails /ready/fit. It keeps running, voting and relaying. '
    + 'A site whose servers only this peer reaches will fail when you stop it.';
  if (await dialog(`Drain ${name}?`, h('p', {}, text), [['', 'Cancel'], ['do', 'Drain it', 'main']]) !== 'do') return;
  await send('POST', 'cluster/drain', undefined, {name});
  toast(`${name} is drained.`);
  refresh();
});
const undrain = ({name}) => withToken(async () => {
  await send('POST', 'cluster/undrain', undefined, {name});
  toast(`${name} is no longer drained.`);
  refresh();
});
const drainButton = (peer, fitness) => {
  const own = fitness.find(one => one.peer === peer.name);
  const [text, change] = own?.drained ? ['Undrain', undrain] : ['Drain', drain];
  return own && h('button', {onclick: () => change(peer), 'aria-label': `${text}: ${peer.name}`}, text);
};

const GRADE_LEVELS = {fit: 'ok', standby: 'ok', down: 'bad', failing: 'bad'};
/** A ready peer may still be drained, unfit or a standby. */
const readyState = (peer, fitness) => {
  const lowered = fitness.filter(one => one.peer === peer.name && one.reason && one.reason !== 'readiness');
  const fault = lowered.find(one => one.grade !== 'standby') ?? lowered[0];
  return fault ? badge(GRADE_LEVELS[fault.grade] ?? 'warn', fault.grade) : badge('ok', 'ready');
};
const state = (peer, fitness) => !peer.reachable ? badge('bad', 'unreachable')
  : peer.trouble ? badge('bad', isolate(peer.trouble)) : peer.ready === false ? badge('warn', 'not ready yet') : readyState(peer, fitness);
const row = (peer, {revision, fitness = []}) => h('tr', {},
  h('th', {scope: 'row'}, h('b', {}, isolate(peer.name)), peer.leader && [h('wbr'), h('span', {class: 'tag'}, 'leads')]),
  h('td', {class: 'says'}, state(peer, fitness)),
  h('td', {'data-title': 'address', class: 'cell'}, h('code', {}, isolate(peer.address))), h('td', {class: 'number', 'data-title': 'vote'}, peer.role === 'voter' ? 'yes' : 'no'),
  h('td', {class: 'number', 'data-title': 'revision'}, number(peer.revision), peer.reachable && peer.revision < revision && ` of ${number(revision)}`),
  h('td', {class: 'number', 'data-title': 'release'}, isolate(peer.release)),
  h('td', {class: 'acts'}, peer.role !== 'voter' ? button('promote', 'Promote to voter', peer)
    : [!peer.leader && peer.reachable && button('transfer', 'Transfer leadership', peer), !peer.leader && button('demote', 'Demote to learner', peer)],
  drainButton(peer, fitness), !peer.leader && button('remove', 'Remove', peer)));

/** The peers whose files are not the active version. */
const differing = ({problems = []}) => problems.filter(one => one.kind === 'files');

const holder = ({holder, quorum}) => !holder ? badge('bad', 'no holder')
  : badge(quorum ? 'ok' : 'warn', h('span', {}, 'held by ', isolate(holder), !quorum && ' without a quorum'));
const addresses = list => h('code', {}, list.join(', ') || 'none');
const recordState = ({wanted, published, foreign, error}, dryRun) => error ? badge('bad', 'provider fails')
  : !published ? badge('warn', 'not read yet')
  : wanted.length + foreign.length === published.length && wanted.every(one => published.includes(one)) ? badge('ok', 'up to date')
  : badge('warn', dryRun ? 'dry run' : 'to be changed');
const records = ({names, dryRun}) => names.map(one => h('p', {class: 'part'}, 'Address records of ', h('code', {}, one.name),
  ': wanted ', addresses(one.wanted), one.published && ['; published ', addresses(one.published)], ' ', recordState(one, dryRun)));
/** Where clients are sent: the address records, the DNS answers and the floating addresses. */
const presence = ({addressRecords, dns, floatingAddresses = []}) => [
  ...addressRecords ? records(addressRecords) : [],
  ...dns ? [h('p', {class: 'part'}, 'DNS zone ', h('code', {}, dns.zone), ' answers with ', h('code', {}, dns.answers.join(', ')))] : [],
  ...floatingAddresses.map(one => h('p', {class: 'part'}, 'Floating address ', h('code', {}, one.address), ' ', holder(one)))];

/** The grade of each address, and of each peer without addresses that is not fit. The table of peers shows readiness. */
const grades = ({fitness = []}) => fitness.filter(one => one.address ? one.inTraffic || one.reason : one.reason && one.reason !== 'readiness')
  .map(one => h('p', {class: 'part'}, 'Fitness of ', h('b', {}, isolate(one.peer)), one.address && [' at ', h('code', {}, one.address)], ' ',
    badge(GRADE_LEVELS[one.grade] ?? 'warn', `${one.grade}, ${one.inTraffic ? 'in' : 'out of'} traffic`),
    one.detail && [one.grade === 'recovering' ? ' Earlier: ' : ' Reason: ', isolate(one.detail)]));

const alone = () => [h('p', {class: 'part'}, 'This peer is standalone. Others can join it once it is restarted with this in its configuration:'),
  h('pre', {class: 'whole'}, 'cluster:\n  dataDir: /var/lib/pontoon\n  advertise: HOST:7300')];

/** A peer that only keeps its data on disk has no port for others. */
const more = (cluster, {member}) => member === false ? joinForm() : !cluster || cluster.peers.some(one => one.address.endsWith(':0')) ? alone() : oneMore(cluster);

/** Two parts, so that a notice that comes or goes does not move the form in which somebody types. */
export const view = (cluster, {summary}) => {
  const {level, remedy} = verdict(summary);
  return [h('div', {}, h('div', {class: 'tools'}, h('h1', {}, 'Peers'), cluster && [h('button', {onclick: saveBackup}, 'Download a backup'), h('button', {onclick: restoreBackup}, 'Restore a backup')]),
    remedy && h('p', {class: `notice ${level}`}, icon(level, ''), h('span', {}, sentence(remedy))),
    ...peerList(summary),
    ...cluster ? [h('table', {class: 'server-table peer-table'}, tableHead({Peer: '', State: '', Address: '', Vote: 'number', Revision: 'number', Release: 'number'}, h('td')),
      h('tbody', {}, cluster.peers.map(one => row(one, cluster)))),
    ...presence(cluster),
    ...grades(cluster),
    ...differing(cluster).map(one => h('p', {class: 'notice warn'}, icon('warn', ''), h('span', {}, 'The files of ', isolate(one.peer), ' differ from the active configuration. Deploy the same files to all peers, or run ', h('code', {}, 'pontoon cluster publish-files'), ' there.'))),
    level === 'bad' && summary.member && h('p', {class: 'hint'}, 'If most peers are permanently lost, recover the cluster from a survivor: ', h('code', {}, 'pontoon cluster recover'))] : []),
  h('div', {class: 'part'}, more(cluster, summary))];
};
