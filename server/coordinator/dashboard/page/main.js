// Polls the coordinator. The messages are defined in monitor.proto.
import {showHealth} from './health.js';
import {jobSummary, showJob} from './job.js';
import {noteTableUse, showEvents, showModels, showQuotas, showSnapshots, showTables,
  snapshotSummary} from './lists.js';
import {showRuns} from './runs.js';
import {serverSummary, showServers, showTraffic} from './servers.js';
import {showVersions} from './versions.js';
import {badge, byId, element, show, span} from './view.js';

const PERIOD_MS = 1000;
const TIMEOUT_MS = 10000;
const main = document.querySelector('main');

async function fetchJson(path) {
  // fetch() rejects relative URLs if the page's URL contains a password.
  const url = new URL(path, location.origin + location.pathname);
  const response = await fetch(url, {signal: AbortSignal.timeout(TIMEOUT_MS)});
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

// The last figures stay visible, for example after a demo has ended.
function showOutage(title, reason) {
  main.classList.add('stale');
  byId('problems').hidden = true;
  show('health', badge('warn', title), reason);
}

async function refreshOverview() {
  const job = location.hash.slice(1);
  const overview = await fetchJson(`api/overview?job=${encodeURIComponent(job)}`)
    .catch(error => showOutage('Disconnected',
      `No data from the coordinator (${error.message.trim()}). Retrying.`));
  if (!overview || job !== location.hash.slice(1)) return;
  show('build', overview.build);
  if (!overview.state) return showOutage('Not serving', overview.unavailable);
  main.hidden = false;
  main.classList.remove('stale');
  show('summary', ...[serverSummary, snapshotSummary, jobSummary]
    .flatMap(summary => summary(overview))
    .map(([label, value]) => span('text', span('muted', label), element('b', '', value))));
  [showJob, showRuns, showServers, showEvents, showModels, showQuotas, showTables,
    showSnapshots].forEach(section => section(overview));
}

// refreshOverview reports a lost connection, and a coordinator that does not serve.
async function refreshServers() {
  await fetchJson('api/servers').then(figures => {
    showTraffic(figures);
    noteTableUse(figures);
  }, () => {});
  await fetchJson('api/health').then(showHealth, () => {});
}

async function poll(refresh) {
  try {
    await refresh();
  } finally {
    setTimeout(poll, PERIOD_MS, refresh);
  }
}

byId('job').addEventListener('change', event => location.hash = event.target.value);
byId('metric').addEventListener('change', refreshOverview);
addEventListener('hashchange', refreshOverview);
poll(refreshOverview);
poll(refreshServers);
poll(() => fetchJson('api/versions').then(showVersions, () => {}));
