"""Lists the open runs of this process.

No function takes a lock, because a signal handler may call them.
"""

from __future__ import annotations

import enum
import itertools
import os
import threading
import weakref
from dataclasses import dataclass, field
from typing import Any


class Reason(enum.Enum):
    """Says why a run ends. `run/ending.py` lists what each reason does."""

    FINISH = enum.auto()  # the program has called `close`
    STOP = enum.auto()  # SIGTERM or `paramo job stop`, between two steps
    ERROR = enum.auto()  # an exception has ended the loop
    RERUN = enum.auto()  # a run without a label begins again in this thread
    OUTAGE = enum.auto()  # an exception shows that the cluster is unreachable
    LEAVE = enum.auto()  # the start has failed, or the program calls `leave`
    DISCONNECT = enum.auto()  # the connection closes before the run


@dataclass
class _Entry:
    connection: object
    place: object
    held: object  # the run itself, if it must outlive the program's references
    is_recent: bool = False  # only `note_training` holds the run
    pid: int = field(default_factory=os.getpid)
    # For each thread that trains the run, the order in which it began.
    turns: dict[threading.Thread, int] = field(default_factory=dict)


_runs = weakref.WeakKeyDictionary[Any, _Entry]()
_turns = itertools.count()


def add(run: Any, connection: object, place: object, holds: bool) -> None:
    """Lists a run that has completed its start.

    Args:
        connection, place: the keys for `on_connection` and `started_at`.
        holds: keeps the run alive until it ends or its connection closes.
    """
    _runs[run] = _Entry(connection, place, run if holds else None)


def note_training(run: Any, holds: bool = False) -> None:
    """Records that this thread takes the run's steps or batches.

    Args:
        holds: keeps the run alive until `release_recent`, because a notebook
            may drop its optimizer before it starts the run again.
    """
    entry = _runs.get(run)
    thread = threading.current_thread()
    if entry and thread not in entry.turns:
        entry.turns[thread] = next(_turns)
    if entry and holds and entry.held is None:
        entry.held = run
        entry.is_recent = True


def release_recent(run: Any) -> bool:
    """Returns whether `note_training` was holding the run."""
    if not ((entry := _runs.get(run)) and entry.is_recent):
        return False
    entry.held = None
    entry.is_recent = False
    return True


def note_disconnected(run: Any) -> None:
    """Keeps the run listed, because it may still be a member of a group."""
    if entry := _runs.get(run):
        entry.held = None
        entry.turns = {}


def remove(run: Any) -> None:
    _runs.pop(run, None)


def on_connection(connection: object) -> list[Any]:
    """Returns the runs that have not begun to end, oldest first."""
    found = (run for run, x in _listed() if x.connection is connection)
    return [run for run in found if run.is_open]


def started_at(place: object) -> list[Any]:
    return [run for run, entry in _listed() if entry.place == place]


def trained_by(thread: threading.Thread) -> list[Any]:
    """Returns the runs in the order of their first steps or batches."""
    turns = {x.turns[thread]: run for run, x in _listed() if thread in x.turns}
    return [turns[turn] for turn in sorted(turns)]


def _listed() -> list[tuple[Any, _Entry]]:
    """Returns this process's runs, without any that a fork has inherited."""
    pid = os.getpid()
    listed = []
    for ref in _runs.keyrefs():  # a copy, which other threads do not change
        run = ref()
        if run is not None and (entry := _runs.get(run)) and entry.pid == pid:
            listed.append((run, entry))
    return listed
