// The servers with their shard map, and their traffic.
import {plot} from './plot.js';
import {badge, box, bytes, count, element, plural, show, span, sum, table,
  words} from './view.js';

const TRAFFIC_POINTS_MAX = 600;
const SHARD_STATES = {
  'offline': {style: 'lost', text: 'offline'},
  'no primary': {style: 'lost', text: 'without a primary'},
  'read only': {style: 'lost', text: 'read-only'},
  'under replicated': {style: 'degraded', text: 'under-replicated'},
  'ok': {style: 'ok', text: 'healthy'},
};

let figures = new Map();  // by server id
let paced = new Set();  // servers that delayed a push since the previous poll
const traffic = [];

const shardStates = overview =>
  overview.shardHealth.map(health => SHARD_STATES[words(health, 2)]);
const isUp = server => server.status === 'SERVER_STATUS_UP' && !server.outOfReach;
const isSick = server => server.sickness !== 'SICKNESS_NONE';
const inService = state => state.servers.filter(s => isUp(s) || !s.drained);

// Returns 'full', 'refusing', 'pacing' or 'ok', and undefined for a server that
// did not respond or whose release lacks the metrics.
function storageState(server) {
  const metrics = figures.get(server.id)?.metrics;
  if (metrics?.paramo_storage_pressure === undefined) return undefined;
  if (metrics.paramo_disk_full > 0) return 'full';
  if (metrics.paramo_storage_pressure >= 1) return 'refusing';
  return metrics.paramo_storage_pressure > 0 || paced.has(server.id) ? 'pacing' : 'ok';
}

export function serverSummary(overview) {
  const servers = inService(overview.state);
  const states = shardStates(overview);
  // A primary counts the rows of the shards that it serves.
  const isPartial = overview.state.shards.some(({id, primary}) => !figures.has(primary) ||
    [SHARD_STATES.offline, SHARD_STATES['no primary']].includes(states[id]));
  const rows = count(sum([...figures.values()], one => one.rows));
  return [
    ['Servers up', `${sum(servers, isUp)} / ${servers.length}`],
    ['Healthy shards', `${sum(states, state => state === SHARD_STATES.ok)} / ${states.length}`],
    ['Rows', !figures.size ? '–' : isPartial ? `at least ${rows}` : rows],
  ];
}

function serverState(server) {
  if (server.status !== 'SERVER_STATUS_UP') {
    if (server.drained) return badge('muted', 'retired');
    return server.stopping ? badge('warn', 'stopped') : badge('bad', 'down');
  }
  if (server.outOfReach && server.sickness !== 'SICKNESS_STALLED') {
    return badge('bad', 'out of reach');
  }
  if (isSick(server)) return badge('bad', words(server.sickness, 1));
  if (server.stopping) return badge('warn', 'stopping');
  return server.drained ? badge('muted', 'drained') : badge('good', 'up');
}

function storageCell(server) {
  const state = storageState(server);
  if (!state) return '–';
  const {metrics} = figures.get(server.id);
  const free = `${bytes(metrics.paramo_disk_free_bytes)} free`;
  const pressure = `pressure ${Math.round(100 * metrics.paramo_storage_pressure)}%`;
  const [level, label, detail] = {
    full: ['bad', 'disk full', free],
    refusing: ['bad', 'refusing pushes', pressure],
    pacing: ['warn', 'pacing pushes', pressure],
    ok: ['good', 'ok', free],
  }[state];
  return span('', badge(level, label), span('muted', ` ${detail}`));
}

function shardCell(state, id, style, text) {
  const width = 100 / state.shardCount;
  return box(style, `Shard ${id}: ${text}`,
    {left: `${id * width}%`, width: `${0.85 * width}%`});
}

// Returns each server's row of the shard map, by id.
function shardMap(state) {
  const rows = new Map(state.servers.map(
    server => [server.id, {server, cells: element('div', 'shards')}]));
  for (const shard of state.shards) {
    for (const replica of [...shard.inSync, ...shard.learners]) {
      const {server, cells} = rows.get(replica.server);
      const role = shard.learners.includes(replica) ? 'learner'
        : server.id === shard.primary ? 'primary' : 'backup';
      const up = isUp(server) && server.incarnation === replica.incarnation;
      cells.append(shardCell(state, shard.id, up ? role : 'lost', role));
    }
  }
  return rows;
}

function movesText(moves) {
  if (!moves || !(moves.replicas || moves.primaries)) return '';
  return `Moves remaining: replicas ${moves.replicas} (${moves.copying} being copied), ` +
    `primaries ${moves.primaries}.` +
    (moves.waiting ? ' Rebalancing waits until the cluster has been healthy for a while.' : '');
}

export function showServers(overview) {
  const {state} = overview;
  show('moves', movesText(state.moves));
  const rows = [...shardMap(state).values()].map(({server, cells}) => {
    const own = figures.get(server.id);
    const memory = own?.metrics.paramo_resident_memory_bytes;
    const rate = own?.metrics.traffic_bytes_per_second;
    return [span('', server.id, span('name', server.name && ` ${server.name}`)),
      span('text', server.address, span('muted', ` ${server.zone}`)),
      serverState(server), own ? count(own.rows) : '–',
      rate === undefined ? '–' : `${bytes(rate)}/s`, memory ? bytes(memory) : '–',
      storageCell(server), cells];
  });
  const heading = span('',
    `${plural(state.shardCount, 'shard')}, ${plural(state.replicas, 'replica')} each`,
    element('div', 'shards thin', ...shardStates(overview).map(
      ({style, text}, id) => shardCell(state, id, style, text))));
  show('servers', table(
    ['Server', 'Address', 'State', 'Rows', 'Traffic', 'Memory', 'Storage', heading],
    rows, 'No server has registered yet.'));
}

export function showTraffic({time, servers}) {
  const before = figures;
  figures = new Map(servers.map(one => [one.server, one]));
  const seconds = one => one.uptimeSeconds - before.get(one.server)?.uptimeSeconds;
  const comparable = servers.filter(one => seconds(one) > 0);
  const growth = (one, name) => one.metrics[name] - before.get(one.server).metrics[name];
  const rate = name => sum(comparable,
    one => Math.max(0, growth(one, name) / seconds(one) || 0));
  if (comparable.length) {
    paced = new Set(comparable.filter(one => growth(one, 'paramo_paced_pushes_total') > 0)
      .map(one => one.server));
    traffic.push({time, pulled: rate('paramo_pull_rows_total'),
      pushed: rate('paramo_push_rows_total')});
  }
  if (traffic.length > TRAFFIC_POINTS_MAX) traffic.shift();
  plot('traffic', traffic, {pulled: 'pull', pushed: 'push'});
}
