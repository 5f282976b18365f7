// How a peer comes into the cluster. It is always the new one that asks, since it has to show the secret.
import {send} from './api.js';
import {EXACT, h} from './element.js';
import {written} from './text.js';
import {withToken} from './token.js';
import {refresh, toast} from './ui.js';

const draft = {name: '', advertise: '', member: ''};
const field = (id, label, placeholder) => h('label', {class: 'field'}, label,
  h('input', {id, placeholder, value: draft[id], oninput: event => { draft[id] = event.target.value.trim(); refresh(); }, ...EXACT}));

const withPort = address => /:\d+$/.test(address) ? address : `${address}:7300`;

let invitation = null;
const invite = () => withToken(async () => {
  invitation = await send('POST', 'cluster/token');
  refresh();
});

/** The command for a new machine, and the section of its startup configuration for those who set it up by hand. */
export const oneMore = ({peers}) => h('div', {class: 'halves edit'},
  h('section', {}, h('h2', {}, 'Add a peer'),
    h('p', {}, 'Run one command on the new machine. It fetches the secret, the startup configuration and the API tokens.'),
    h('p', {}, h('button', {onclick: invite}, 'Create a join command')),
    invitation && [h('pre', {class: 'whole command'}, `pontoon join ${invitation.token}`), h('p', {class: 'hint'}, `It works once, until ${new Date(invitation.expires).toLocaleTimeString()}.`)]),
  h('section', {}, h('h2', {}, 'Or by hand'), field('name', 'Its name', 'NAME'), field('advertise', 'Its address for other peers', 'HOST:7300'),
    peers.some(one => one.name === draft.name) && h('p', {class: 'notice warn'}, 'A peer already has this name. Reuse it only to replace a lost peer.'),
    h('p', {class: 'hint'}, 'Copy the secret, the token file and the startup configuration of this peer there, and replace this section:'),
    h('pre', {class: 'whole'}, written({cluster: {name: draft.name || 'NAME', advertise: withPort(draft.advertise || 'HOST'),
      dataDir: '/var/lib/pontoon', secretFile: '/etc/pontoon/secret', join: peers.map(one => one.address)}}))));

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
