// The first page of a cluster without routes: three ways to the first one.
import {peerList} from '../peers.js';
import {h} from '../element.js';

/** One click selects all of it. */
const line = text => h('pre', {class: 'whole'}, text);
const option = (title, text, ...more) => h('li', {}, h('h2', {}, title), h('p', {}, text), more);

export const view = ({summary}) => [
  h('div', {class: 'welcome'}, h('h1', {}, 'Pontoon is running, but has no routes yet.'),
    h('p', {class: 'hint'}, 'Every request gets 404 until you create a route, in one of three ways:')),
  ...peerList(summary),
  h('ol', {class: 'ways'},
    option('Here', 'Enter a host and its upstream servers.', h('a', {class: 'button', href: '#/edit'}, 'New router')),
    option('On the command line', 'A standalone proxy for one host and one server, without a file.', line('pontoon proxy shop.localhost localhost:3000')),
    option('With Traefik’s files', 'Your existing configuration works unchanged. Specify its directory:', line('providers:\n  file:\n    directory: /etc/pontoon/dynamic'))),
];
