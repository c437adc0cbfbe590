// Models, tables, snapshots and events.
import {badge, byId, bytes, clock, count, digits, duration, plural, show, span,
  table, words} from './view.js';

// The model whose manifest the table holds, if any. See record_table.h, and
// docs/formats/model_manifest.md for the tables of earlier releases.
function modelOf({name, dim, seed}) {
  const pattern = dim === 256 && +seed === 0x7265636f7264 ? /^(.+)\.model$/
    : dim === 1024 && +seed === 1 ? /^(.+)\.(?:layout|run|replica)$/ : null;
  return pattern?.exec(name)?.[1];
}

// The coordinator does not read manifests, so this goes by the tables' names.
export function showModels({state}) {
  const specs = state.tables.map(({spec}) => spec);
  const models = new Map(specs.map(modelOf).filter(Boolean).sort().map(name => [name, []]));
  const longestFirst = [...models.keys()].sort((a, b) => b.length - a.length);
  for (const {name} of specs) {
    models.get(longestFirst.find(model => name.startsWith(`${model}.`)))?.push(name);
  }
  byId('models').parentNode.hidden = !models.size;
  show('models', table(['Name', 'Tables under its name'], [...models].map(([name, tables]) => [
    span('text', name),
    span('text', plural(tables.length, 'table'), span('muted',
      ` ${tables.slice(0, 8).join(', ')}${tables.length > 8 ? ', …' : ''}`)),
  ]), ''));
}

let tableUse = new Map();  // by table id

export function noteTableUse({tables = [], servers}) {
  tableUse = new Map((servers.length ? tables : []).map(use => [use.id, use]));
}

// Returns the cells of the rows, the size in memory and the hit rate.
function useCells(id, {memoryBudget}) {
  const use = tableUse.get(id);
  if (!use) return ['–', '–', '–'];
  const evicted = +use.evictedRows ? ` ${count(use.evictedRows)} evicted` : '';
  const budget = memoryBudget > 0 ? ` budget ${bytes(memoryBudget)}` : '';
  return [
    span('', count(use.rows), span('muted', evicted)),
    span('', bytes(use.memoryBytes), span('muted', budget)),
    'hitRate' in use ? `${digits(100 * use.hitRate, 3)}%` : '–',
  ];
}

export function showTables({state}) {
  show('tables', table(
    ['Name', 'Shape', 'Rule', 'Durability', 'Rows', 'Size in memory, all replicas', 'Hit rate'],
    state.tables.map(({id, spec}) => [
      span('text', spec.name),
      span('', spec.tensor ? spec.tensor.shape.join(' × ') : `keys × ${spec.dim}`,
        span('muted', spec.storage === 'STORAGE_F32' ? '' : ` ${words(spec.storage, 1)}`)),
      span('', spec.rule.name, span('muted', ` lr ${digits(spec.rule.params.lr ?? 0)}`)),
      words(spec.durability, 1),
      ...useCells(id, spec),
    ]), 'No tables yet.'));
}

export function showQuotas({quotas}) {
  const against = (used, limit, unit) => span('', bytes(used) + unit,
    span('muted', +limit ? ` of ${bytes(limit)}${unit}` : ' (no limit)'));
  byId('quotas').parentNode.hidden = !quotas.length;
  show('quotas', table(['Prefix', 'Stored', 'Traffic', 'State'], quotas.map(use => [
    span('text', use.quota.prefix),
    against(use.storedBytes, use.quota.storedBytes, ''),
    against(use.bytesPerSecond, use.quota.bytesPerSecond, '/s'),
    use.quota.stage !== 'OPEN' ? badge('warn', 'full')
      : use.waitSeconds > 0 ? badge('warn', 'throttled') : badge('good', 'ok'),
  ]), ''));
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
