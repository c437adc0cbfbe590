"""Pauses and finishes the background work of a StorageCluster.

The work arrives at its *step* point whenever it has something to do, and skips
that step if the point is held. It arrives at its *turn* point between steps.
See docs/internals/fault_points.md.
"""

import contextlib
from typing import NamedTuple

from support.waiting import wait_until

_SHARDS = "server.shards.turn"
# The first arrival may end a turn that began earlier. Of three, two are of the
# same thread, also for the two threads that merge.
_TURNS = 3
_UNLIMITED = 2**62


class _Points(NamedTuple):
    steps: tuple[str, ...]
    turns: tuple[str, ...]


_WORK = {
    "trimming": _Points(("server.trim.step",), ()),
    "eviction": _Points(("server.evict.step",), ()),
    "flushes": _Points(("server.flush.step",), ("server.flush.turn",)),
    "log": _Points(("server.log_cut.step",), ("server.log_cut.turn",)),
    "merges": _Points(("server.merge.step",), ("server.merge.turn",)),
    "scrub": _Points(("server.scrub.step",), ("server.scrub.turn",)),
    # A flush repairs a table that is wholly in memory.
    "repair": _Points(
        ("server.repair.step", "coordinator.repair.step"),
        ("server.flush.turn", "coordinator.repair.turn"),
    ),
}


class Background:
    """Controls all processes of `cluster` that are running.

    `work` is "trimming" (for max_rows and expiry), "eviction", "flushes",
    "log" (cutting it), "merges", "scrub" or "repair". Pausing or finishing
    "repair" also flushes, unless flushes are paused.
    """

    def __init__(self, cluster):
        self._cluster = cluster
        self._pauses = {}

    @contextlib.contextmanager
    def paused(self, work):
        """Enters the block once the work in progress has ended.

        The pause also applies to processes that start during the block.
        """
        assert work not in self._pauses, f"{work} is paused already"
        with self._holding(_WORK[work].steps) as holds:
            self._await_turns(work)
            self._pauses[work] = holds
            try:
                yield
            finally:
                del self._pauses[work]

    def wait_until_due(self, work):
        """Waits until paused work has skipped further steps."""

        def skipped():
            return sum(len(hold.held) for hold in self._pauses[work])

        goal = skipped() + _TURNS
        wait_until(lambda: skipped() >= goal)

    def finish(self, work):
        """Returns when the work has nothing left to do on any replica."""
        assert work not in self._pauses, f"{work} is paused"
        if work == "scrub":  # it has no end, so this waits for a whole pass
            self._await_turns(work)
            return
        self._await_idle(work)
        if work == "trimming":
            with self._holding(["server.trim.scan"]):
                self._await_point(_SHARDS)
            self._await_idle(work)

    def wait_for_backups(self):
        """Waits until all replicas have applied the acknowledged pushes."""
        self._await_point(_SHARDS)

    def _await_idle(self, work):
        steps = _WORK[work].steps

        def arrivals():
            directory = self._cluster.faults.directory
            return [(directory / step).stat().st_size for step in steps]

        def had_no_step():
            before = arrivals()
            self._await_turns(work)
            return arrivals() == before

        with self._holding(steps, allowed=_UNLIMITED):
            wait_until(had_no_step, period=0)

    def _await_turns(self, work):
        # The second turn of the shards gives the backups what the primaries
        # have logged in the first, and the servers what the coordinator did.
        for point in (_SHARDS, *_WORK[work].turns, _SHARDS):
            self._await_point(point)

    def _await_point(self, point):
        def is_done(name, process):
            assert process.poll() is None, f"{name} has exited"
            return hold.held.count(process.pid) >= _TURNS

        kind = point.split(".")[0]
        with self._cluster.faults.hold(point) as hold:
            wait_until(
                lambda: all(
                    is_done(name, process)
                    for name, process in self._cluster.processes.items()
                    if name.startswith(kind)
                )
            )

    @contextlib.contextmanager
    def _holding(self, points, allowed=0):
        with contextlib.ExitStack() as stack:
            yield [
                stack.enter_context(
                    self._cluster.faults.hold(point, allowed=allowed)
                )
                for point in points
            ]
