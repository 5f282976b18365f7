// The one line that says how the cluster is, and what to do where something is wrong.
import {duration, plural} from './text.js';

/** An ordinary election is over within this time, in ms. */
const ELECTION = 3000;

/** Each peer is a little behind just after a write. */
export const lags = peer => peer.behindMs > 1000;

const names = (peers, word) => peers.map(one => one.name).join(peers.length === 2 ? ` ${word} ` : ', ');

/** @param {import('./api.js').Summary} summary @returns {{level: 'ok'|'warn'|'bad', text: string, more: string, remedy?: string}} */
export const verdict = ({peers, leader, member, name, leaderlessMs, refused}) => {
  if (refused) return {level: 'warn', text: 'State not known', more: refused};
  if (member === false) {
    return {level: 'bad', text: `${name} is not in the cluster`, more: 'It serves what it has, and hears no news.', remedy: 'Start the peers that it waits for, or let it join on the page of the peers.'};
  }
  const gone = peers.filter(peer => !peer.reachable);
  const up = peers.filter(peer => peer.reachable);
  const late = up.find(lags);
  const deaf = up.find(peer => peer.trouble);
  const leads = up.some(peer => peer.leader) ? `${leader} leads` : 'choosing a leader';
  const voters = peers.filter(peer => peer.role !== 'learner');
  // Who has lost the others may not have noticed yet that it leads nobody.
  if (2 * voters.filter(peer => peer.reachable).length <= voters.length) {
    return {level: 'bad', text: `No quorum: ${up.length} of ${peers.length} peers`, more: 'Traffic goes on. Nothing can be changed.',
      remedy: `Start ${names(gone, 'or')} again, or mend the network between the peers. One is enough if that makes more than half.`};
  }
  if (leaderlessMs > ELECTION) {
    return {level: 'bad', text: 'No leader', more: 'Traffic goes on. Nothing can be changed.', remedy: 'The peers do not agree on a leader. Look at their disks and at the network between them.'};
  }
  if (deaf) return {level: 'bad', text: `${deaf.name} hears no news`, more: 'It serves by the configuration that it has.', remedy: `${deaf.name}: ${deaf.trouble}.`};
  if (gone.length) {
    return {level: 'warn', text: `${names(gone.slice(0, 3), 'and')} ${gone.length > 1 ? 'are' : 'is'} out of reach`, more: `${up.length} of ${peers.length} peers, ${leads}`,
      remedy: `The others go on. Start ${gone.map(one => one.name).join(' and ')} again, or mend the network: a peer catches up by itself. One that will not come back can be taken out.`};
  }
  if (!leader) return {level: 'warn', text: 'Choosing a leader', more: 'Traffic goes on. Changes wait for a moment.'};
  if (late) {
    return {level: 'warn', text: `${late.name} is ${duration(late.behindMs / 1000)} behind`, more: `${plural(peers.length, 'peer')}, ${leads}`,
      remedy: 'It serves by an older configuration. Look at its disk and its network before it has to lead.'};
  }
  if (peers.length < 2) return {level: 'ok', text: 'Well', more: 'one peer: nobody takes over when it ends'};
  return {level: 'ok', text: `${plural(peers.length, 'peer')} in step`, more: leads};
};
