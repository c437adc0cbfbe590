// The runs of the selected job and of its model, drawn together by step.
import {plotCurves} from './plot.js';
import {badge, box, byId, clock, count, digits, duration, exact, show, span, table,
  words} from './view.js';

// The server sends the points of this many runs. The newest run has the first colour.
const COLOURS = 8;
const METRIC_COLUMNS = 4;
const LEVELS = {RUNNING: 'good', FINISHED: 'muted', STOPPED: 'warn', INTERRUPTED: 'bad', FAILED: 'bad'};

const title = run => run.label || `${run.job}, run ${run.id}`;
const lastValue = (run, name) => run.metrics.findLast(metric => metric.name === name)?.value;
const known = (value, format) => value === undefined ? '–' : format(value);

function curve(run, age, data) {
  return {label: title(run), colour: `run${age}`, data};
}

function showLoss(runs) {
  const loss = runs[0]?.loss;
  show('loss-note', loss !== undefined ? `${digits(loss)}, by step`
    : runs.length ? 'not reported' : 'no run');
  plotCurves('loss', runs.slice(0, COLOURS).map((run, age) => curve(run, age,
    run.points.filter(point => 'loss' in point).map(({step, loss}) => ({x: +step, y: loss})))));
}

function showHeldOut(runs, names) {
  const select = byId('metric');
  const chosen = names.includes(select.value) ? select.value : names[0];
  show('metric', ...names.map(name => new Option(name, name)));
  select.hidden = !names.length;
  if (select.value !== chosen) select.value = chosen;
  show('held-out-note', names.length || !runs.length ? '' : 'not reported');
  plotCurves('held-out', runs.slice(0, COLOURS).map((run, age) => curve(run, age,
    run.metrics.filter(({name}) => name === chosen).map(({step, value}) => ({x: +step, y: value})))));
}

function runRow(run, age, names) {
  const colour = age < COLOURS ? `var(--run${age})` : 'transparent';
  return [
    span('', box('swatch', '', {background: colour}), span('text', title(run),
      span('muted', run.label && ` run ${run.id}`))),
    badge(LEVELS[run.state], words(run.state, 0)),
    clock(run.started), duration(run.seconds), exact(run.steps),
    +run.examples ? count(run.examples) : '–', known(run.loss, digits),
    ...names.map(name => known(lastValue(run, name), digits)),
  ];
}

export function showRuns(overview) {
  const runs = [...overview.runs].reverse();
  const names = [...new Set(runs.flatMap(run => run.metrics.map(({name}) => name).sort()))];
  const columns = names.slice(0, METRIC_COLUMNS);
  showLoss(runs);
  showHeldOut(runs, names);
  show('runs-note', runs[0]?.model ? `of model ${runs[0].model}` : '');
  show('runs', table(
    ['Run', 'State', 'Started', 'Took', 'Steps', 'Examples', 'Loss',
      ...columns.map(name => span('metric', name))],
    runs.map((run, age) => runRow(run, age, columns)),
    'A run appears here with its first step.'));
}
