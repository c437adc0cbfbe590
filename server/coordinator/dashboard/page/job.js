// The selected job: its throughput, its workers' steps and its bottleneck.
import {plot} from './plot.js';
import {badge, box, byId, count, digits, duration, element, exact, show, span,
  sum, table, words} from './view.js';

const ADVICE = {
  input: 'Workers wait for data. Prefetch it or use faster storage.',
  pull: 'Workers wait for parameters. Try larger batches, a smaller codec or more servers.',
  compute: 'Communication keeps up. More or faster workers would raise throughput.',
  push: 'Workers wait to send gradients. Try larger batches, compression or more servers.',
  wait: 'Workers wait for each other. Try larger batches or a looser sync policy.',
};
const PHASES = Object.keys(ADVICE);

const time = (worker, phase) => +worker.progress[`${phase}Ms`] / 1000 || 0;
const step = worker => sum(PHASES, phase => time(worker, phase));
const busy = worker => step(worker) - time(worker, 'wait');
const largest = (items, size) => items.reduce((a, b) => size(b) > size(a) ? b : a);
const percent = fraction => `${Math.round(100 * fraction)}%`;
const share = (workers, phase) =>
  sum(workers, worker => time(worker, phase) / step(worker)) / workers.length;
const longestPhase = workers => largest(PHASES, phase => share(workers, phase));

const ACTIVITIES = {
  AWAITS_SERVERS: 'waits for servers', AWAITS_WORKERS: 'waits for workers',
  STARTING: 'starting', SAVING: 'saving', EVALUATING: 'evaluating',
};
const activity = worker => worker.progress.activity;
const rank = worker => activity(worker)?.rank ?? worker.worker;
const origin = worker => +worker.pid ? ` pid ${worker.pid}` : '';  // a site has none

// The workers' times are those of the steps before such a wait.
function holdupText({waiting, seconds, awaited}) {
  const workers = waiting === 1 ? '1 worker has' : `${waiting} workers have`;
  return ['wait', `${workers} waited ${Math.round(seconds)} s for ${awaited}.`];
}

// Null unless a pull or push takes much longer than the reported steps did.
function requestWait(workers) {
  const waits = workers.filter(worker => activity(worker)?.state === 'AWAITS_SERVERS' &&
    activity(worker).stateMs >= Math.max(5000, 2 * worker.progress.stepMsP99));
  if (!waits.length) return null;
  const seconds = Math.max(...waits.map(worker => activity(worker).stateMs)) / 1000;
  return ['requests', `A pull or push has waited for ${Math.round(seconds)} s. ` +
    'The times are those of earlier steps.'];
}

function stepParts(workers) {
  const mean = (...phases) => duration(
    sum(workers, worker => sum(phases, phase => time(worker, phase))) / workers.length);
  const note = workers.some(worker => activity(worker)?.collectives !== undefined)
    ? ' Waits in the collectives of torch.distributed may count as compute.' : '';
  return element('div', 'muted', `Mean step: compute ${mean('input', 'compute')}, ` +
    `waiting for servers ${mean('pull', 'push')}, ` +
    `waiting for other workers ${mean('wait')}.${note}`);
}

// Returns the bottleneck's name and explanation. A straggler's peers wait longer
// than it does, by a fifth of a step.
function bottleneck(workers) {
  const slowest = largest(workers, busy);
  const peers = workers.filter(worker => worker !== slowest);
  if (peers.length && share(peers, 'wait') - share([slowest], 'wait') >= 0.2 &&
      longestPhase([slowest]) !== 'wait') {
    return [`${longestPhase([slowest])} on worker ${rank(slowest)}`,
      `The other workers spend ${percent(share(peers, 'wait'))} of each step waiting ` +
      `for it (${slowest.host}${origin(slowest)}).`];
  }
  const phase = longestPhase(workers);
  return [phase, `It takes ${percent(share(workers, phase))} of a step. ${ADVICE[phase]}`];
}

function stepBar(worker, longest) {
  return element('div', 'bar', ...PHASES.map(phase => {
    const width = time(worker, phase) / longest;
    const label = duration(time(worker, phase));
    return box(phase, `${phase}: ${label}`, {width: `${100 * width}%`},
      width > 0.11 ? label : '');
  }));
}

function workerState(worker, {holdup, isFederation}) {
  const {live, silentMs, leftBecause} = worker;
  if (worker.unconfirmed) return badge('warn', 'unconfirmed');
  if (live) {
    if (silentMs > (isFederation ? 5000 : 2000)) return badge('warn', 'silent');
    if (holdup?.workers.includes(worker.worker) && !holdup.expected) {
      return badge('warn', 'awaited');
    }
    const {state, stateMs} = activity(worker) ?? {};
    return badge('good', (stateMs >= 2000 && ACTIVITIES[state]) || 'live');
  }
  return leftBecause === 'done' ? badge('muted', 'done') : span('text bad', leftBecause);
}

function showWorkers(job) {
  const workers = job?.workers ?? [];
  const longest = Math.max(...workers.map(step));
  show('workers', table(
    ['Rank', 'Host', 'State', 'Step', 'Loss', 'Step time', 'Phases', 'Longest'],
    workers.map(worker => [
      rank(worker), span('text', worker.host, span('muted', origin(worker))),
      workerState(worker, job), exact(worker.progress.clock),
      worker.progress.loss ? digits(worker.progress.loss) : '–',
      ...(step(worker) > 0
        ? [duration(step(worker)), stepBar(worker, longest), longestPhase([worker])]
        : ['–', span('muted', 'No step reported'), '–']),
    ]), 'Workers appear here when they join a job.'));

  const live = workers.filter(worker => worker.live);
  let timed = (live.length ? live : workers).filter(worker => step(worker) > 0);
  // A worker that reports no activity counts an all-reduce as compute.
  if (timed.some(activity)) timed = timed.filter(activity);
  const standstill = job?.holdup?.kind === 'BLOCKED' ? holdupText(job.holdup) : requestWait(live);
  if (!timed.length && !standstill) return show('bottleneck');
  const [name, explanation] = standstill ?? bottleneck(timed);
  show('bottleneck', element('b', '', `Bottleneck: ${name}. `), explanation,
    ...timed.length ? [stepParts(timed)] : []);
}

// Without a count of examples, the rate is that of the steps.
function showThroughput(history) {
  const [field, unit] = history.some(point => 'examplesPerSecond' in point)
    ? ['examplesPerSecond', 'examples/s'] : ['stepsPerSecond', 'steps/s'];
  const last = history.findLast(point => field in point);
  show('throughput-note', last ? `${count(last[field])} ${unit}` : '');
  plot('throughput', history, {[field]: 'compute'});
}

export function showJob({jobs, pastJobs, selected, job, history}) {
  show('job', ...jobs.map(({state}) => new Option(
    `${state.name} (${words(state.sync.kind, 0)}, ${words(state.phase, 2)})`,
    state.name)), ...pastJobs.map(name => new Option(`${name} (ended)`, name)));
  const select = byId('job');
  select.parentNode.hidden = !selected;
  if (select.value !== selected) select.value = selected;
  showThroughput(history);
  showWorkers(job);
}

// Returns [label, value] pairs.
export function jobSummary({job}) {
  if (!job) return [];
  return [
    ['Live workers', `${sum(job.workers, w => w.live && !w.unconfirmed)} / ${job.spec.workers}`],
    ['Examples trained', +job.examples || !job.workers.some(step) ? count(job.examples) : '–'],
    job.dataShardsFinished > 0 &&
      ['Job progress', percent(job.dataShardsFinished / job.dataShards)],
    job.metricName &&
      [`${job.metricName}, epoch ${digits(job.metricEpoch)}`, digits(job.metric)],
  ].filter(Boolean);
}
