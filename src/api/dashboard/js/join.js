// How a peer comes into the cluster. It is always the new one that asks, since it has to show the secret.
import {send} from './api.js';
import {EXACT, h} from './element.js';
import {written} from './text.js';
import {withToken} from './token.js';
import {refresh, toast} from './ui.js';

const draft = {name: '', advertise: '', member: ''};
const field = (id, label, placeholder) => h('label', {class: 'field'}, label,
  h('input', {id, placeholder, value: draft[id], oninput: event => { draft[id] = event.target.value.trim(); refresh(); }, ...EXACT}));

/** The startup configuration of a new machine. */
export const oneMore = ({peers}) => h('div', {class: 'halves edit'},
  h('section', {}, h('h2', {}, 'Add a peer'), field('name', 'Its name', 'NAME'), field('advertise', 'Its address for other peers', 'HOST:7300'),
    peers.some(one => one.name === draft.name) && h('p', {class: 'notice warn'}, 'A peer already has this name. Reuse it only to replace a lost peer.'),
    h('p', {class: 'hint'}, 'Copy the secret and the startup configuration of this peer there, replace its section ', h('code', {}, 'cluster'),
      ', and start it. It appears above, catches up, and then votes.')),
  h('section', {}, h('h2', {}, 'In its startup configuration'), h('pre', {class: 'whole'}, written({cluster: {name: draft.name || 'NAME',
    advertise: draft.advertise || 'HOST:7300', dataDir: '/var/lib/pontoon', secretFile: '/etc/pontoon/secret', join: peers.map(one => one.address)}}))));

const ask = event => {
  event.preventDefault();
  withToken(async () => {
    const {joined} = await send('POST', 'cluster/join', undefined, {address: draft.member});
    toast(`${joined} is in the cluster.`);
    refresh();
  });
};

/** For a peer that was taken out, or has not found the others yet. */
export const joinForm = () => h('div', {class: 'halves edit'}, h('form', {onsubmit: ask}, h('h2', {}, 'Join the cluster'),
  field('member', 'Address of a member; if empty, the known members are tried', 'HOST:7300'), h('button', {class: 'main'}, 'Join')));
