// All certificates, the most urgent first: days left are judged against the lifetime.
import {importCertificates} from '../backup.js';
import {h} from '../element.js';
import {listPage} from '../list-page.js';
import {icon} from '../icons.js';
import {isolate, link} from '../text.js';
import {left, life, next, renewButton, state} from '../certificate.js';

const WORDS = {ok: 'valid', warn: 'needs attention', bad: 'expired or not issued'};
const names = one => h('span', {title: one.sans.join(' ')}, link('certificates', one.name, {}, isolate(one.sans[0] ?? one.commonName)),
  one.sans.length > 1 && h('span', {class: 'provider'}, ` and ${one.sans.length - 1} more`));

export const {title, load, view, open} = listPage({
  title: 'Certificates', path: () => 'certificates', kind: 'certificates', hint: 'Name or issuer', order: 'urgency',
  filters: ['status'], choices: {status: ['enabled', 'warning', 'expired']},
  action: () => h('button', {onclick: importCertificates}, 'Import'),
  columns: () => [
    {title: 'Names', sort: 'name', kind: 'first', cell: one => [icon(state(one), WORDS[state(one)]), names(one)]},
    {title: 'Lifetime', kind: 'line', cell: one => one.notAfter && life(one)},
    {title: 'Left', sort: 'urgency', kind: 'rate', cell: one => one.notAfter ? left(one) : 'not issued yet'},
    {title: 'Next', kind: 'takes', cell: next},
    {title: 'Issuer', kind: 'to', cell: one => isolate(one.issuerCN || one.issuerOrg || '')},
    {title: 'Renew', kind: 'act', cell: renewButton},
  ],
  extra: async () => ({}),
});
