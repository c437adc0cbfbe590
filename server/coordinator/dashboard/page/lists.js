// Tables, snapshots and events.
import {badge, bytes, clock, count, digits, duration, plural, show, span, table,
  words} from './view.js';

export function showTables({state}) {
  show('tables', table(['Name', 'Shape', 'Rule', 'Durability', 'Memory budget'],
    state.tables.map(({spec}) => [
      span('text', spec.name),
      span('', spec.tensor ? spec.tensor.shape.join(' × ') : `keys × ${spec.dim}`,
        span('muted', spec.storage === 'STORAGE_F32' ? '' : ` ${words(spec.storage, 1)}`)),
      span('', spec.rule.name, span('muted', ` lr ${digits(spec.rule.params.lr ?? 0)}`)),
      words(spec.durability, 1),
      spec.memoryBudget > 0 ? bytes(spec.memoryBudget) : '–',
    ]), 'No tables yet.'));
}

export function showSnapshots({snapshots, schedules, now}) {
  const outcome = (error, label) => error ? span('text bad', error) : badge('good', label);
  const named = ({name, url}) => span('text', name, span('muted', ` ${url}`));
  show('snapshots',
    table(['Schedule', 'Every', 'Next', 'State'], schedules.map(status => [
      named(status.schedule),
      status.intervalSeconds ? duration(status.intervalSeconds) : 'adaptive',
      status.nextUnixMs / 1000 > now ? clock(status.nextUnixMs / 1000) : 'now',
      outcome(status.lastError, 'active'),
    ]), ''),
    table(['Snapshot', 'Started', 'Took', 'Rows', 'Written', 'Result'],
      (snapshots?.recent ?? []).map(one => [
        named(one), clock(one.started), duration(one.seconds), count(one.rows),
        bytes(one.bytesWritten), outcome(one.error, 'committed'),
      ]).reverse(), 'No snapshots yet. Take one with “paramo snapshot create”.'));
}

export function snapshotSummary({snapshots, now}) {
  const newest = snapshots?.newestCommitted;
  return [['Last snapshot', newest ? `${duration(Math.ceil(now - newest))} ago` : 'none']];
}

export function showEvents({events}) {
  show('events', table([], events.map(event => [
    span('muted', clock(event.time)),
    span(event.failure ? 'text bad' : 'text', event.text,
      event.shards ? `: ${plural(event.shards, 'shard')}` : ''),
  ]).reverse(), 'No events yet.'));
}
