// States: each has a shape of its own, and a colour only where something is to be done.
import {h, s} from './element.js';
import {lags} from './health.js';

const SHAPES = {
  ok: () => s('circle', {cx: 6, cy: 6, r: 3}),
  well: () => [s('circle', {cx: 6, cy: 6, r: 6}), s('path', {class: 'cut', d: 'M3.2 6.3l2 2 3.8-4'})],
  warn: () => s('path', {d: 'M6 .8 11.6 11H.4z'}),
  bad: () => [s('rect', {x: .5, y: .5, width: 11, height: 11, rx: 2}), s('path', {class: 'cut', d: 'M3.5 3.5l5 5m0-5l-5 5'})],
  drain: () => [s('circle', {class: 'ring', cx: 6, cy: 6, r: 4.5}), s('path', {d: 'M6 1.5a4.5 4.5 0 0 0 0 9z'})],
  down: () => [s('circle', {class: 'ring', cx: 6, cy: 6, r: 4.5}), s('path', {class: 'ring', d: 'M3.5 6h5'})],
  gone: () => s('circle', {class: 'ring dashed', cx: 6, cy: 6, r: 4.5}),
};

/** @param {keyof SHAPES} state @param {string} label What a screen reader says; nothing where text beside it says the same. */
export const icon = (state, label = state) =>
  s('svg', {class: `icon ${state}`, viewBox: '0 0 12 12', ...label ? {role: 'img', 'aria-label': label} : {'aria-hidden': 'true'}}, SHAPES[state]());

export const badge = (state, text) => h('span', {class: `badge ${state}`}, icon(state, ''), h('span', {}, text));

/** Of a router, a service or a middleware. */
export const objectState = object => ({enabled: 'ok', warning: 'warn', disabled: 'bad'}[object.status] ?? 'ok');
export const serverState = server => server.state === 'ready' ? !server.healthy || server.requestsFail ? 'bad' : server.failingAt ? 'warn' : 'ok' : server.state;

/** The cluster as the bridge that it is: one float for each peer. Lost ones are hollow, the leader has a mast. */
export const logo = ({peers, quorum}) => {
  const width = 12 * peers.length + 2;
  const float = (peer, at) => s('path', {class: !peer.reachable ? 'lost' : lags(peer) ? 'late' : '',
    d: `M${at * 12 + 2} 12h10v4a3 3 0 0 1-3 3h-4a3 3 0 0 1-3-3z`});
  if (!peers.length) return null;
  const mast = peers.findIndex(peer => peer.leader);
  return s('svg', {class: `logo ${quorum ? '' : 'broken'}`, viewBox: `0 0 ${width} 20`, width: width * 1.2, height: 24, 'aria-hidden': 'true'},
    s('path', {class: 'deck', d: quorum ? `M0 9h${width}` : `M0 9h${width / 2 - 4}m8 0h${width / 2 - 4}`}),
    mast >= 0 && s('path', {class: 'mast', d: `M${mast * 12 + 7} 9V1l5 2-5 2`}), peers.map(float));
};
