"""Deletes erased rows from the private cluster of an attached model."""

from __future__ import annotations

import logging
import threading
import time
import weakref
from collections.abc import Mapping

from paramo import _core
from paramo.cluster import Cluster
from paramo.errors import ParamoError
from paramo.internal import Link
from paramo.snapshot import Location, SnapshotStore

_POLL_SECONDS = 1.0


def follow_erasures(
    cluster: Cluster, snapshot: str, url: Location, tables: Mapping[str, str]
) -> None:
    """Polls the snapshot's store until the cluster is closed or deleted.

    Args:
        tables: maps names in the snapshot to those in the cluster.
    """
    follower = _core.ErasureFollower(
        Link(cluster).native, snapshot, SnapshotStore(url).url, dict(tables)
    )
    threading.Thread(
        target=_poll,
        args=(weakref.ref(cluster), follower),
        name="paramo-erasures",
        daemon=True,
    ).start()


def _poll(
    reference: weakref.ref[Cluster], follower: _core.ErasureFollower
) -> None:
    reported: list[str] = []
    while True:
        time.sleep(_POLL_SECONDS)
        problems = _sweep(reference(), follower)
        if problems is None:
            return
        for problem in set(problems).difference(reported):
            logging.getLogger("paramo").warning(
                "an attached model may return erased rows: %s", problem
            )
        reported = problems


def _sweep(
    cluster: Cluster | None, follower: _core.ErasureFollower
) -> list[str] | None:
    """Returns why keys may be missing, or None once the cluster has ended."""
    if cluster is None:
        return None
    try:
        return follower.sweep(Link(cluster).native)
    except ParamoError as error:
        return None if cluster.closed else [error.message]
