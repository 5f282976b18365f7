// The one line that says how the cluster is, and what to do where something is wrong.
import {duration, plural} from './text.js';

/** An ordinary election is over within this time, in ms. */
const ELECTION = 3000;

/** Each peer is a little behind just after a write. */
export const lags = peer => peer.behindMs > 1000;

const names = (peers, word) => peers.map(one => one.name).join(peers.length === 2 ? ` ${word} ` : ', ');

/** @param {import('./api.js').Summary} summary @returns {{level: 'ok'|'warn'|'bad', text: string, more: string, remedy?: string}} */
export const verdict = ({peers, leader, member, name, leaderlessMs, refused, cause, difference, problems}) => {
  if (refused) return {level: 'warn', text: 'State unknown', more: refused};
  if (member === false) {
    return {level: 'bad', text: `${name} is not in the cluster`, more: 'It serves its last configuration, and receives no updates.', remedy: cause ?? 'Start the peers that it is waiting for, or join the cluster on the Peers page.'};
  }
  const gone = peers.filter(peer => !peer.reachable);
  const up = peers.filter(peer => peer.reachable);
  const late = up.find(lags);
  const deaf = up.find(peer => peer.trouble);
  const leads = up.some(peer => peer.leader) ? `${leader} leads` : 'electing a leader';
  const voters = peers.filter(peer => peer.role !== 'learner');
  // Who has lost the others may not have noticed yet that it leads nobody.
  if (2 * voters.filter(peer => peer.reachable).length <= voters.length) {
    return {level: 'bad', text: `No quorum: ${up.length} of ${peers.length} peers`, more: 'Traffic continues. The API accepts no changes.',
      remedy: cause ?? `Start ${names(gone, 'or')} again, or fix the network between the peers. One is enough if it restores a majority.`};
  }
  if (leaderlessMs > ELECTION) {
    return {level: 'bad', text: 'No leader', more: 'Traffic continues. The API accepts no changes.', remedy: 'The peers cannot elect a leader. Check their disks and the network between them.'};
  }
  if (deaf) return {level: 'bad', text: `${deaf.name} receives no updates`, more: 'It serves its last configuration.', remedy: `${deaf.name}: ${deaf.trouble}.`};
  if (gone.length) {
    return {level: 'warn', text: `${names(gone.slice(0, 3), 'and')} ${gone.length > 1 ? 'are' : 'is'} unreachable`, more: `${up.length} of ${peers.length} peers, ${leads}`,
      remedy: cause ?? `The others continue. Start ${gone.map(one => one.name).join(' and ')} again, or fix the network: a peer catches up automatically. Remove a peer that will not return.`};
  }
  if (!leader) return {level: 'warn', text: 'Electing a leader', more: 'Traffic continues. Changes wait briefly.'};
  if (late) {
    return {level: 'warn', text: `${late.name} is ${duration(late.behindMs / 1000)} behind`, more: `${plural(peers.length, 'peer')}, ${leads}`,
      remedy: 'It serves an older configuration. Check its disk and network before it becomes the leader.'};
  }
  if (problems?.bad) return {level: 'warn', text: `${plural(problems.bad, 'problem stops', 'problems stop')} requests`, more: peers.length < 2 ? 'one peer: no failover' : `${plural(peers.length, 'peer')} in sync`};
  if (difference) return {level: 'warn', text: 'Peers differ', more: difference, remedy: 'Problems lists the options. Give all peers the same ones, and reload.'};
  if (peers.length < 2) return {level: 'ok', text: 'Healthy', more: 'one peer: no failover'};
  return {level: 'ok', text: `${plural(peers.length, 'peer')} in sync`, more: leads};
};
