"""The records of one model: its manifest, its run and its saved values."""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import json
import threading
import time
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from typing import Any

from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition, NotFound
from paramo.internal import Link
from paramo.reused_records import ReusedRecords
from paramo.torch.model.manifest import Entry, Manifest
from paramo.torch.names import table_name

ALIVE = "alive"
ATTEMPT = "attempt"
CHECKPOINTS = "checkpoints"
PUBLISHER = "publisher"
RUNS = "runs"
# A field of the run's record. A labelled start has reopened the finished run,
# which stays finished for starts without a label.
NEEDS_LABEL = "needs_label"
VALUE = "value/"
EXTRAS = "extras/"
RESIDUAL = "residual/"
REPLICA = ("replica/model", "replica/training")
_READS_PER_TURN = 8  # a commit takes about half as long
_TURN_SECONDS_MAX = 10.0

Changes = Mapping[str, bytes | None]
Edit = Callable[[bytes | None], bytes | None]
Entries = Callable[[Manifest | None], dict[str, Entry]]
# Gets the run's record, and raises or waits if that must not change.
Check = Callable[[Mapping[str, Any]], None]


class Phase(enum.Enum):
    """Of a run whose dense layers are on the workers; any run can be RESET."""

    UNFINISHED = "unfinished"
    FINISHED = "finished"
    CONTINUED = "continued"  # it was finished, and has had no leader since
    RESET = "reset"  # the next workers discard the model


@dataclasses.dataclass
class _Write:
    """The arguments of `write` and `edit` that one commit applies."""

    values: dict[str, bytes | None] = dataclasses.field(default_factory=dict)
    run: dict[str, Any] = dataclasses.field(default_factory=dict)
    edits: dict[str, Edit] = dataclasses.field(default_factory=dict)
    check: Check | None = None


def unconverted_tables(name: str) -> set[str]:
    """Names the tables that stand for a model of release 0.3.0 or earlier,
    until `Models.show` converts the model."""
    return {table_name(f"{name}.{x}") for x in ("layout", "run", "replica")}


class ModelStore:
    """Reads need only the reader role. Each write is atomic.

    The first call is `manifest` or `phase`, which convert an old model.
    """

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.name = name
        self.table = table_name(f"{name}.model")
        small = "manifest", "run", RUNS, ALIVE, ATTEMPT, PUBLISHER
        self.records = ReusedRecords(cluster, self.table, small)
        self._shown: Manifest | None = None
        self._pinned: int | None = None
        self._is_converted = False
        self._held: dict[int, _Write] = {}  # by the thread that is combining
        self._known: dict[str, int] = {}  # versions of values read or written
        self.check_run: Check | None = None

    def identity(self) -> int | None:
        """Changes when the model is restored, renamed or deleted."""
        return self.records.identity()

    def pin(self) -> None:
        """Makes `write` raise once the name is no longer this model's."""
        self._pinned = self.identity()

    def check_name(self) -> None:
        """Raises if the name is no longer this model's; it sends no request."""
        if self._pinned not in (None, self.identity()):
            raise FailedPrecondition(
                f"model {self.name!r} was renamed, restored or deleted while "
                "this worker trained it",
                action=f"save model {self.name}",
                hint="start the worker again, with the model's present name",
            )

    def manifest(self) -> Manifest | None:
        """Returns that of the model of which this name is a part, if any."""
        self._convert()
        if not (found := self.records.get(["manifest"]).get("manifest")):
            return None
        shown = self._shown
        own = (self.name, found.version)
        if not (shown and (shown.name, shown.version) == own):
            shown = self._shown = Manifest.decode(self.name, *found)
        if shown:
            return shown
        try:  # this also reads all earlier runs
            self._shown = Manifest.parse(self.cluster.models.show(self.name))
        except NotFound:
            return None
        return self._shown

    def run(self) -> dict[str, Any]:
        """Returns the fields of the run's record; none before the first run."""
        found = self.records.get(["run"])
        return json.loads(found["run"].value) if found else {}

    def phase(self) -> Phase | None:
        self._convert()
        phase = self.run().get("phase")
        return Phase(phase) if phase else None

    def versions(self) -> dict[str, int]:
        """Returns the version of each stored value, by its tensor's name."""
        return {
            name.removeprefix(VALUE): info.version
            for name, info in self.records.list(VALUE).items()
        }

    def values(self, names: Iterable[str]) -> dict[str, bytes]:
        found = self.records.get([VALUE + name for name in names])
        self._known |= {k: x.version for k, x in found.items()}
        return {k.removeprefix(VALUE): x.value for k, x in found.items()}

    def replaced_values(self) -> set[str]:
        """Names the values that a peer has written since this store last read
        or wrote them."""
        listed = self.versions().items()
        return {k for k, x in listed if x != self._known.get(VALUE + k)}

    def names(self, prefix: str) -> list[str]:
        return list(self.records.list(prefix))

    def read(self, names: Iterable[str]) -> dict[str, bytes]:
        return {k: x.value for k, x in self.records.get(names).items()}

    def take(self, names: Collection[str]) -> dict[str, bytes]:
        """Reads and deletes records, so that only one process gets each."""
        while found := self.records.get(names) if names else {}:
            expect = {name: x.version for name, x in found.items()}
            if self.records.commit(dict.fromkeys(found), expect):
                break
        return {name: x.value for name, x in found.items()}

    def replica(self, count: int = 2) -> tuple[list[bytes], int] | None:
        """Returns the first parts of the workers' last save, and its clock."""
        found = self.records.get(["run", *REPLICA[:count]])
        if REPLICA[0] not in found:
            return None
        clock = json.loads(found["run"].value)["clock"]
        return [found[name].value for name in REPLICA[:count]], clock

    def has_replica(self) -> bool:
        return bool(self.records.list(REPLICA[0]))

    def save_replica(
        self,
        parts: Sequence[bytes],
        others: Changes,
        check: Check | None = None,
        **run: Any,
    ) -> None:
        """Replaces all saved values with the result of `Replica.save`."""
        values = dict.fromkeys(VALUE + name for name in self.versions())
        saved = dict(zip(REPLICA, parts, strict=True))
        run |= dict.fromkeys(["moments", "progress", "unsaved_load"])
        self.write({**values, **saved, **others}, run=run, check=check)

    def write(
        self,
        values: Changes | None = None,
        *,
        run: Mapping[str, Any] | None = None,
        entries: Entries | None = None,
        dense: str | None = None,
        check: Check | None = None,
    ) -> None:
        """Commits records, and changes to the run and the manifest.

        Args:
            values, run: None deletes a record or a field.
            entries: derives the entries from the manifest. It is called again
                if another process changes that meanwhile.
            check: takes the place of `check_run`.
        """
        self.check_name()
        held = self._held.get(threading.get_ident())
        write = held or _Write()
        write.values |= values or {}
        write.run |= run or {}
        write.check = check or write.check
        if held is None or entries is not None:
            self._commit(write, entries, dense)

    def note_end(self, end: str) -> None:
        """Says how the last attempt has ended; see run/attempts.py."""

        def add(stored: bytes | None) -> bytes:
            found = json.loads(stored) if stored else {}
            return json.dumps(found | {"end": end}).encode()

        self.check_name()
        self.edit(ATTEMPT, add)

    def note_failure(self, error: str | None) -> None:
        """Makes a publish refuse the model, or with None accept it again."""

        def replace(stored: bytes | None) -> bytes | None:
            run = json.loads(stored) if stored else {}
            if not run or run.pop("error", None) == error:
                return None
            return json.dumps(run | {"error": error} if error else run).encode()

        if error:
            self.check_name()
        self.edit("run", replace)

    def await_turn(self, rank: int) -> None:
        """Spreads commits that all workers make at one step over time.

        Commits compete, so N simultaneous ones take up to N * N / 2 attempts.
        """
        if rank:
            start = time.monotonic()
            self.records.get([ALIVE])
            turn = _READS_PER_TURN * (time.monotonic() - start)
            time.sleep(min(rank * turn, _TURN_SECONDS_MAX))

    def edit(self, name: str, change: Edit) -> None:
        """Replaces a record with `change` of its value, unless that is None.

        It calls `change` again if another process changes the record meanwhile.
        """
        if (held := self._held.get(threading.get_ident())) is None:
            return self._commit(_Write(edits={name: change}))
        assert name not in held.edits
        held.edits[name] = change

    @contextlib.contextmanager
    def combining(self) -> Iterator[None]:
        """Commits this thread's writes together, when the block ends without an
        error or when it writes the manifest. Until then, no read sees them."""
        held = self._held[thread := threading.get_ident()] = _Write()
        try:
            yield
        finally:
            del self._held[thread]
        self._commit(held)

    def discard_state(self) -> None:
        """Keeps the manifest, the model's starts and a pending reset."""
        kept = {"manifest", "versions", RUNS, ALIVE, CHECKPOINTS}
        names = self.records.list().keys() - kept
        changes = dict.fromkeys(
            x for x in names if not x.startswith(f"{RUNS}/")
        )
        if self.phase() is Phase.RESET:
            changes["run"] = json.dumps({"phase": Phase.RESET.value}).encode()
        if changes:
            self.records.commit(changes)
        # Its receipts include the step.
        Link(self.cluster).drop_tables([table_name(f"{self.name}.position")])

    def make_part_of(self, owner: str) -> None:
        """Makes this name, that of a further optimizer, refer to `owner`."""
        fields = {"format": 1, "origin": self.name, "part_of": owner}
        self.records.commit({"manifest": json.dumps(fields).encode()})

    def _commit(
        self,
        write: _Write,
        entries: Entries | None = None,
        dense: str | None = None,
    ) -> None:
        """Leaves `write` empty."""
        while True:
            changes = dict(write.values)
            expect = {}
            if entries is not None:
                old = self.manifest()
                expect["manifest"] = self._version("manifest")
                if old and old.name != self.name:  # it was a part of that one
                    old = None
                elif (old.version if old else 0) not in (0, expect["manifest"]):
                    self.records.forget()
                    continue
                place = dense or (old.dense if old else "servers")
                new = Manifest(self.name, self.name, place, entries(old))
                if old != dataclasses.replace(new, version=expect["manifest"]):
                    changes["manifest"] = new.encode()
            for name, change in write.edits.items():
                found = self.records.get([name]).get(name)
                expect[name] = found.version if found else 0
                if data := change(found.value if found else None):
                    changes[name] = data
            if write.run:
                found = self.records.get(["run"]).get("run")
                expect["run"] = found.version if found else 0
                fields = json.loads(found.value) if found else {}
                self.check_name()  # the record may be that of a successor
                if check := write.check or self.check_run:
                    check(fields)
                fields |= write.run
                changes["run"] = json.dumps(
                    {k: v for k, v in fields.items() if v is not None}
                ).encode()
            if not changes:
                break
            if version := self.records.commit(changes, expect):
                values = [x for x in changes if x.startswith(VALUE)]
                self._known |= dict.fromkeys(values, version)
                if entries is not None and "manifest" in changes:
                    self._shown = dataclasses.replace(new, version=version)
                break
        write.values = {}
        write.run = {}
        write.edits = {}

    def _version(self, name: str) -> int:
        found = self.records.get([name]).get(name)
        return found.version if found else 0

    def _convert(self) -> None:
        if self._is_converted:
            return
        tables = {table["name"] for table in self.cluster.tables()}
        if tables & unconverted_tables(self.name):
            with contextlib.suppress(NotFound):  # the tables are a user's
                self.cluster.models.show(self.name)
            self.records.forget()
        self._is_converted = True
