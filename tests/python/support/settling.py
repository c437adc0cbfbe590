"""Waits until a cluster has finished reacting to what a test has done.

tests/integration/cluster/settling.cc has the same conditions for C++.
"""

from typing import NamedTuple

from support import plain_rpc
from support.waiting import wait_until

_WATCH_ONCE = b"\x18\x01"  # a WatchRequest with `once`
_STATUS_UP = 1


class _Server(NamedTuple):
    address: str
    incarnation: int
    is_drained: bool


class _Shard(NamedTuple):
    epoch: int
    primary: int
    in_sync: dict[int, int]  # the incarnation of each server
    min_in_sync: int
    is_changing: bool


class _State(NamedTuple):
    version: int
    replicas: int
    up: dict[int, _Server]
    shards: list[_Shard]
    has_moves: bool
    has_moves_without_room: bool  # those may never start, and are not awaited


def settle(address, servers=None, *, balances=False):
    """Returns when the cluster of the coordinator at `address` is at rest.

    Every server that is up then has the newest state, every shard is served,
    and no repair, drain or move is pending. A shard may lack replicas only if
    too few servers are up. `servers` is the number that must be up, and
    `balances` says that the coordinator's balancer is on.
    """
    obstacle = None

    def is_settled():
        nonlocal obstacle
        obstacle = find_obstacle(address, servers, balances=balances)
        return obstacle is None

    try:
        wait_until(is_settled)
    except AssertionError:
        message = f"the cluster does not settle: {obstacle}"
        raise AssertionError(message) from None


def find_obstacle(address, servers=None, *, balances=False):
    """Returns why the cluster is not at rest, or None."""
    state = _fetch_state(address)
    if state is None:
        return "the coordinator has no state"
    if servers not in (None, len(state.up)):
        return f"{len(state.up)} servers are up instead of {servers}"
    for number, shard in enumerate(state.shards):
        if problem := _check_shard(state, shard):
            return f"shard {number} {problem}"
    if state.has_moves or (balances and _has_unplanned_server(state)):
        return "moves are pending"
    for number in state.up:
        if problem := _check_server(state, number):
            return f"server {number} {problem}"
    return None


def _check_shard(state, shard):
    if shard.primary not in shard.in_sync:
        return "has no primary"
    if shard.is_changing:
        return "is changing its replicas"
    for number, incarnation in shard.in_sync.items():
        server = state.up.get(number)
        if server is None or server.incarnation != incarnation:
            return f"has a failed replica on server {number}"
    takers = _list_takers(state)
    if (
        len(takers & shard.in_sync.keys()) < min(state.replicas, len(takers))
        or len(shard.in_sync) < shard.min_in_sync
    ):
        return "lacks a replica"
    if len(takers) >= state.replicas and shard.in_sync.keys() - takers:
        return "is on a drained server"
    return None


def _has_unplanned_server(state):
    """The moves to an empty server are planned only after it has registered."""
    held = [number for shard in state.shards for number in shard.in_sync]
    takers = _list_takers(state)
    may_stay_empty = len(held) < len(takers) or state.has_moves_without_room
    return not may_stay_empty and not takers <= set(held)


def _list_takers(state):
    return {number for number, x in state.up.items() if not x.is_drained}


def _check_server(state, number):
    address = state.up[number].address
    own = _fetch_state(address)
    if own is None or own.version < state.version:
        return "lacks the newest state"
    if own.shards != state.shards:
        return "has seen the shards change again"
    stats = plain_rpc.call(address, "Admin/Stats")
    if stats is None:
        return "does not answer"
    served = {shard.number(1) for shard in stats.messages(5)}
    led = {i for i, shard in enumerate(state.shards) if shard.primary == number}
    return None if served == led else f"serves {served} instead of {led}"


def _fetch_state(address):
    """The numbers are those of proto/paramo/v1/cluster.proto."""
    state = plain_rpc.call(address, "Cluster/Watch", _WATCH_ONCE)
    if state is None or not state.is_set(6):
        return None
    moves = state.messages(75)
    replicas, primaries, without_room = 1, 3, 5
    return _State(
        version=state.number(3),
        replicas=state.number(12),
        up={
            server.number(1): _read_server(server)
            for server in state.messages(5)
            if server.number(4) == _STATUS_UP
        },
        shards=[_read_shard(shard) for shard in state.messages(6)],
        has_moves=any(x.is_set(replicas) or x.is_set(primaries) for x in moves),
        has_moves_without_room=any(x.is_set(without_room) for x in moves),
    )


def _read_server(server):
    return _Server(
        address=server.text(2),
        incarnation=server.number(3),
        is_drained=server.is_set(7),
    )


def _read_shard(shard):
    learners, fencing, leaving, outdated = 6, 8, 80, 90
    return _Shard(
        epoch=shard.number(2),
        primary=shard.number(4),
        in_sync={x.number(1): x.number(2) for x in shard.messages(5)},
        min_in_sync=shard.number(9),
        is_changing=any(
            shard.is_set(x) for x in (learners, fencing, leaving, outdated)
        ),
    )
