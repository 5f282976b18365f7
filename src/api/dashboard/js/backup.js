// Files that go in and out: backups, and the certificates of a Traefik.
import {download, upload} from './api.js';
import {h} from './element.js';
import {isolate, plural} from './text.js';
import {dialog, withToken} from './token.js';
import {refresh, toast} from './ui.js';

/** @returns {Promise<File|undefined>} */
const chooseFile = async (title, text, button) => {
  const field = h('input', {type: 'file', required: true});
  const answer = await dialog(title, [h('label', {class: 'field'}, 'File', field), h('p', {class: 'hint'}, text)], [['', 'Cancel'], ['send', button, 'main']]);
  return answer ? field.files[0] : undefined;
};

export const saveBackup = () => withToken(async () => {
  const url = URL.createObjectURL(await download('cluster/backup'));
  h('a', {href: url, download: `pontoon-${new Date().toISOString().slice(0, 10)}.backup`}).click();
  setTimeout(() => URL.revokeObjectURL(url), 60000);
});

const mayReplace = file => dialog('Replace all data in the cluster?',
  h('p', {}, 'Routes and certificates become those of ', isolate(file.name), ', on every peer. To keep the current data, download a backup first.'),
  [['', 'Cancel'], ['force', 'Replace all', 'main']]);

export const restoreBackup = () => withToken(async () => {
  const file = await chooseFile('Restore a backup', 'The cluster needs the secret that the backup was created with. Its membership does not change.', 'Restore');
  if (!file) return;
  try {
    await upload('cluster/restore', file, {wait: 'all'});
  } catch (error) {
    if (error.status !== 409) throw error;
    if (!await mayReplace(file)) return;
    await upload('cluster/restore', file, {wait: 'all', force: true});
  }
  toast('The backup is restored.');
  refresh();
});

export const importCertificates = () => withToken(async () => {
  const file = await chooseFile('Import certificates', 'Traefik’s acme.json. Existing certificates that expire later are kept.', 'Import');
  if (!file) return;
  const {taken, left, warnings} = await upload('certificates/import', file);
  const notes = [...warnings, ...left.map(one => `Skipped: ${one.id}: ${one.reason}`)];
  refresh();
  await dialog(`${plural(taken.length, 'certificate')} imported`, notes.length > 0
    && h('ul', {class: 'plain-list scroll', tabindex: 0}, notes.map(note => h('li', {}, isolate(note)))), [['', 'Close']]);
});
