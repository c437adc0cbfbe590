// Cluster health, the servers with their shard map, and their traffic.
import {plot} from './plot.js';
import {badge, box, bytes, count, element, plural, show, span, sum, table,
  words} from './view.js';

const TRAFFIC_POINTS_MAX = 600;
const SHARD_STATES = {
  'offline': {level: 'bad', style: 'lost', text: 'offline'},
  'no primary': {level: 'bad', style: 'lost', text: 'without a primary'},
  'read only': {level: 'bad', style: 'lost', text: 'read-only'},
  'under replicated': {level: 'warn', style: 'degraded', text: 'under-replicated'},
  'ok': {style: 'ok', text: 'healthy'},
};

let figures = new Map();  // by server id
const traffic = [];

const shardStates = overview =>
  overview.shardHealth.map(health => SHARD_STATES[words(health, 2)]);
const isUp = server => server.status === 'SERVER_STATUS_UP' && !server.outOfReach;
const inService = state => state.servers.filter(s => isUp(s) || !s.drained);

export function showHealth(overview) {
  const states = shardStates(overview);
  const problems = [
    ...Object.values(SHARD_STATES).map(state =>
      ({...state, noun: 'shard', n: sum(states, other => other === state)})),
    {level: 'warn', noun: 'server', text: 'down',
      n: sum(inService(overview.state), server => !isUp(server))},
    {level: 'warn', noun: 'snapshot schedule', text: 'failing',
      n: sum(overview.schedules, schedule => schedule.lastError !== '')},
  ].filter(({level, n}) => level && n);
  const level = problems[0]?.level ?? 'good';
  show('health',
    badge(level, {good: 'Healthy', warn: 'Degraded', bad: 'Unavailable'}[level]),
    problems.map(({n, noun, text}) => `${plural(n, noun)} ${text}`).join(', '));
}

export function serverSummary(overview) {
  const servers = inService(overview.state);
  const states = shardStates(overview);
  return [
    ['Servers up', `${sum(servers, isUp)} / ${servers.length}`],
    ['Healthy shards', `${sum(states, state => !state.level)} / ${states.length}`],
    ['Rows', figures.size ? count(sum([...figures.values()], one => one.rows)) : '–'],
  ];
}

function serverState(server) {
  if (server.status !== 'SERVER_STATUS_UP') {
    if (server.drained) return badge('muted', 'retired');
    return server.stopping ? badge('warn', 'stopped') : badge('bad', 'down');
  }
  if (server.outOfReach) return badge('bad', 'out of reach');
  if (server.stopping) return badge('warn', 'stopping');
  return server.drained ? badge('muted', 'drained') : badge('good', 'up');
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

export function showServers(overview) {
  const {state} = overview;
  const rows = [...shardMap(state).values()].map(({server, cells}) => {
    const own = figures.get(server.id);
    const memory = own?.metrics.paramo_resident_memory_bytes;
    return [server.id, span('text', server.address, span('muted', ` ${server.zone}`)),
      serverState(server), own ? count(own.rows) : '–', memory ? bytes(memory) : '–',
      cells];
  });
  const heading = span('',
    `${plural(state.shardCount, 'shard')}, ${plural(state.replicas, 'replica')} each`,
    element('div', 'shards thin', ...shardStates(overview).map(
      ({style, text}, id) => shardCell(state, id, style, text))));
  show('servers', table(['Server', 'Address', 'State', 'Rows', 'Memory', heading],
    rows, 'No server has registered yet.'));
}

export function showTraffic({time, servers}) {
  const before = figures;
  figures = new Map(servers.map(one => [one.server, one]));
  const seconds = one => one.uptimeSeconds - before.get(one.server)?.uptimeSeconds;
  const comparable = servers.filter(one => seconds(one) > 0);
  const rate = name => sum(comparable, one => Math.max(0,
    (one.metrics[name] - before.get(one.server).metrics[name]) / seconds(one) || 0));
  if (comparable.length) {
    traffic.push({time, pulled: rate('paramo_pull_rows_total'),
      pushed: rate('paramo_push_rows_total')});
  }
  if (traffic.length > TRAFFIC_POINTS_MAX) traffic.shift();
  plot('traffic', traffic, {pulled: 'pull', pushed: 'push'});
}
