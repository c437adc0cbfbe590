"""Snapshots: consistent copies of tables and jobs in a directory or in S3.

A `url` is a directory path or "s3://BUCKET/PREFIX". A snapshot name matches
[a-z0-9][a-z0-9._-]{0,127}. Every operation can raise:

    InvalidArgument: a malformed name or URL.
    NotFound: no such snapshot, table, schedule or directory.
    DataLoss: a damaged snapshot; the message names the file.
    FailedPrecondition: no credentials, no such bucket, or a newer format.
    PermissionDenied: the store denied access.
    Unavailable: the store or the coordinator does not respond.

A `progress` function receives a SnapshotProgress on the calling thread. An
exception from it cancels the operation, as does Ctrl-C.
"""

from __future__ import annotations

import json
import os
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from paramo import _core as core
from paramo.errors import InvalidArgument


@dataclass(frozen=True)
class SnapshotProgress:
    """`done` and `total` count rows in the phases "queued", "cutting",
    "writing" and "committing", and bytes in "verifying", "loading", "indexing",
    "exporting" and "copying". A restore is "waiting" for its other parts."""

    phase: str
    done: int
    total: int
    attempt: int  # a failover restarts a snapshot
    bytes_written: int
    waiting_for: str = ""  # while "queued" or "cutting"


@dataclass(frozen=True)
class CreatedSnapshot:
    """What a new snapshot wrote; pushes waited for `pause_seconds`."""

    rows: int
    bytes_written: int
    seconds: float
    pause_seconds: float  # how long the cut delayed pushes
    attempts: int
    warnings: list[str]


@dataclass(frozen=True)
class SnapshotTable:
    dim: int
    shape: tuple[int, ...]  # empty for a sparse table
    rule: str
    rows: int
    bytes: int
    storage: str = "f32"


@dataclass(frozen=True)
class SnapshotInfo:
    """A stored snapshot. It needs `bytes`, of which it added `new_bytes`."""

    name: str
    created: float  # seconds since 1970
    parent: str  # the snapshot that it shares files with, or ""
    schedule: str  # the schedule that created it, or ""
    rows: int
    bytes: int  # of all files that it needs
    new_bytes: int  # of the files that it added
    tables: dict[str, SnapshotTable]
    jobs: dict[str, int]  # the clock at which each job resumes
    warnings: list[str]
    error: str  # in a listing: why the manifest is unreadable, or ""
    cluster: str = ""  # the id of the cluster that took it
    coordinator: str = ""  # HOST/ADDRESS; tells apart copies of a cluster
    pinned: bool = False


class RestoreStep(NamedTuple):
    kind: str  # "table" or "job"
    name: str  # in the cluster
    # "create", "replace", "remove", or "stale" for what keeps its present state
    # although the restore takes other tables back in time.
    action: str


@dataclass(frozen=True)
class RestorePlan:
    """What a restore would do; `refusal` says why it would fail, if so."""

    steps: list[RestoreStep]
    warnings: list[str]
    refusal: str  # why the restore would fail now, or ""


@dataclass(frozen=True)
class SnapshotSchedule:
    """A schedule's settings, and the outcome of its last attempt."""

    name: str
    url: str
    tables: list[str]  # empty means all
    keep: int  # 0 means all
    adaptive: bool
    interval_seconds: float  # in effect
    cost_seconds: float  # average duration of its snapshots
    mtbf_seconds: float  # estimated mean time between failures
    next: float  # seconds since 1970
    last_snapshot: str
    last_error: str  # "" if the last run succeeded
    last_warnings: list[str] = field(default_factory=list)
    last_rewrite: str = ""  # the last replacement of a damaged or old full copy
    rewrite_after: float = 0  # seconds; 0 means seven days


class ExportedRows(NamedTuple):
    rows: int
    deleted: int


Location = str | os.PathLike[str]
Progress = Callable[[SnapshotProgress], object] | None
Tables = str | Iterable[str] | None
NewerJobs = Literal["refuse", "remove", "keep"]


class SnapshotStore:
    """The snapshots at one URL. It needs no cluster."""

    def __init__(self, url: Location) -> None:
        self.url = _text(url)

    def __repr__(self) -> str:
        return f"paramo.SnapshotStore({self.url!r})"

    def list(self) -> Sequence[SnapshotInfo]:
        """Returns the committed snapshots, oldest first."""
        return [_info(fields) for fields in core.list_snapshots(self.url)]

    def describe(self, name: str) -> SnapshotInfo:
        """Reads the snapshot's manifest."""
        return _info(core.describe_snapshot(name, self.url))

    def verify(self, name: str, *, progress: Progress = None) -> SnapshotInfo:
        """Reads every file of the snapshot and checks its checksums."""
        return _info(core.verify_snapshot(name, self.url, _adapt(progress)))

    def delete(self, name: str) -> int:
        """Deletes a snapshot, except for the files that other snapshots need.
        Returns the bytes freed. Raises FailedPrecondition if it is pinned."""
        return core.delete_snapshot(name, self.url)

    def pin(self, name: str) -> None:
        """Protects a snapshot from retention and from `delete`."""
        core.pin_snapshot(name, self.url, True)

    def unpin(self, name: str) -> None:
        """Undoes `pin`."""
        core.pin_snapshot(name, self.url, False)

    def copy(self, name: str, to: Location | SnapshotStore, *,
             new_name: str | None = None, progress: Progress = None) -> int:
        """Copies a snapshot to another store. Returns the bytes written.

        Every file is verified. Files that `to` has are replaced only if they
        are damaged, so repeating the call resumes or repairs a copy. No
        schedule deletes the copy.

        Raises:
            AlreadyExists: a different snapshot has the name.
        """
        return core.copy_snapshot(name, self.url, _text(to), new_name or "",
                                  _adapt(progress))

    def export(self, name: str, table: str, file: Location, *,
               since: str | None = None,
               progress: Progress = None) -> ExportedRows:
        """Writes one table of a snapshot to a .safetensors or .npz file.

        The file holds `keys` (uint64 [n], unordered) and `values` (float32
        [n, dim]). With `since`, it holds only the rows that changed after that
        snapshot, and `deleted` (uint64 [m]). A dense tensor is always written
        whole, as `value`. A table with 16-bit storage has `values` of that
        type, except that .npz holds bf16 values as float32.
        """
        rows, deleted, problems = core.export_snapshot(
            name, self.url, table, _text(file), since or "", _adapt(progress))
        for problem in problems:
            warnings.warn(problem, stacklevel=2)
        return ExportedRows(rows, deleted)


class SnapshotMethods:
    """The snapshot operations of a Cluster."""

    _core: core.Cluster
    _before_write: Callable[[], None]
    _around_snapshot: Callable[[], Any]  # returns a context manager

    def snapshot(self, name: str, url: Location | SnapshotStore, *,
                 tables: Tables = None, full: bool = False,
                 models: Tables = None,
                 progress: Progress = None) -> CreatedSnapshot:
        """Takes a snapshot while pushes continue.

        The coordinator and all servers must be able to write to `url`.

        Args:
            tables: the names of the tables to save; by default all, or all of
                the certificate's prefix.
            models: save the tables of these models, and those in `tables`.
            full: share no files with earlier snapshots.

        Raises:
            AlreadyExists: the store has a snapshot of that name.
            ResourceExhausted: the store is full.
        """
        self._before_write()
        chosen = _names(tables)
        for model in _names(models, "models"):
            chosen += json.loads(core.show_model(self._core, model))["tables"]
        with self._around_snapshot():
            return CreatedSnapshot(**core.create_snapshot(
                self._core, name, _text(url), chosen, full, _adapt(progress)))

    def restore(self, name: str, url: Location | SnapshotStore, *,
                tables: Tables = None, rename: Mapping[str, str] | None = None,
                prefix: str = "", overwrite: bool = False, jobs: bool = True,
                newer_jobs: NewerJobs = "refuse", models: Tables = None,
                threads: int = 8, stage: str | None = None,
                part: tuple[int, int] = (0, 1), publish: bool = True,
                allow_erased_keys: bool = False,
                progress: Progress = None) -> SnapshotInfo:
        """Verifies a snapshot, loads it and publishes its tables at once.

        Returns what was restored, under the new names. Reopen replaced tables;
        their old handles raise NotFound.

        Args:
            tables: the names of the tables to restore; all by default.
            models: restore these models and the `tables`. No other jobs than
                the models' own are restored or considered.
            rename: maps names in the snapshot to new names.
            prefix: prepended to the names that `rename` does not list.
            overwrite: replace existing tables and jobs.
            jobs: also restore the jobs, provided that all tables are restored
                under their original names. The jobs of other models are
                neither restored nor considered.
            newer_jobs: for unfinished jobs that the snapshot lacks. "remove"
                lets them start over. "keep" leaves their data positions and
                adds a warning to the result. "refuse" is like "keep" unless
                the restore replaces a table and includes the snapshot's jobs.
            threads: the files to read at once, 1 to 256.
            stage: keep the loaded rows under this name until they are
                published. A later call with the same stage loads only what it
                lacks, also from a newer snapshot.
            part: `(i, n)` if n processes make this call with the same stage.
                Parts count from 0, and only part 0 publishes.
            publish: False leaves the rows in the stage.
            allow_erased_keys: load the rows even if the record of erased keys
                may be incomplete, which otherwise is FailedPrecondition.

        Raises:
            Aborted: another process has taken over the stage.
            AlreadyExists: a name is taken and `overwrite` is false.
            FailedPrecondition: a table to replace has another dim or shape, a
                job to replace or remove has live workers, a restored model
                shares a table with another model, or see `newer_jobs`.
        """
        self._before_write()
        return _info(core.restore_snapshot(
            self._core, name, _text(url), _names(tables), dict(rename or {}),
            prefix, overwrite, jobs, _choice(newer_jobs),
            _names(models, "models"),
            _load_options(threads, stage, part, allow_erased_keys),
            publish, _adapt(progress)))

    def plan_restore(self, name: str, url: Location | SnapshotStore, *,
                     tables: Tables = None,
                     rename: Mapping[str, str] | None = None, prefix: str = "",
                     overwrite: bool = False, jobs: bool = True,
                     newer_jobs: NewerJobs = "refuse",
                     models: Tables = None) -> RestorePlan:
        """Says what `restore` would do, and changes nothing.

        It reads only the manifest, so it does not detect damaged rows.
        """
        steps, notes, refusal = core.plan_restore(
            self._core, name, _text(url), _names(tables), dict(rename or {}),
            prefix, overwrite, jobs, _choice(newer_jobs),
            _names(models, "models"))
        return RestorePlan([RestoreStep(*step) for step in steps], notes,
                           refusal)

    def set_snapshot_schedule(self, name: str, url: Location | SnapshotStore, *,
                              every: float | None = None,
                              mtbf: float | None = None, keep: int = 0,
                              tables: Tables = None,
                              rewrite_after: float | None = None) -> None:
        """Creates or replaces a schedule. Its first snapshot starts at once.

        Args:
            name: its snapshots are named NAME-YYYYMMDD-HHMMSS, in UTC.
            every: seconds between snapshots, at least 1. By default the
                interval adapts to the measured cost and failure rate.
            mtbf: for an adaptive interval, the initial mean time between
                failures in seconds; one day by default.
            keep: the number of snapshots to retain; 0 means all.
            tables: the names of the tables to save; by default all, or all of
                the certificate's prefix.
            rewrite_after: a table is written in full when its last full copy
                is this many seconds old; seven days by default.
        """
        if not 0 <= keep < 2**32:
            raise InvalidArgument(f"keep is {keep}", action="snapshot schedule",
                                  hint="give a count, or 0 to keep all")
        core.set_schedule(self._core, name, _text(url), _names(tables),
                          every or 0, mtbf or 0, keep, rewrite_after or 0)

    def snapshot_schedules(self) -> list[SnapshotSchedule]:
        """Returns the schedules with their last results."""
        return [SnapshotSchedule(**fields)
                for fields in core.list_schedules(self._core)]

    def delete_snapshot_schedule(self, name: str) -> None:
        """Removes a schedule and keeps its snapshots."""
        core.delete_schedule(self._core, name)


def _text(url: Location | SnapshotStore) -> str:
    if isinstance(url, SnapshotStore):
        return url.url
    return os.path.expanduser(url)


def _names(tables: Tables, argument: str = "tables") -> list[str]:
    if tables is None:
        return []
    names = [tables] if isinstance(tables, str) else list(tables)
    if not names:
        raise InvalidArgument(f"`{argument}` is empty",
                              action="snapshot or restore",
                              hint="pass None to select all tables")
    return names


def _choice(newer_jobs: NewerJobs) -> int:
    choices = ("refuse", "remove", "keep")  # the order of the C++ enum
    if newer_jobs not in choices:
        raise InvalidArgument(f"newer_jobs is {newer_jobs!r}",
                              action="snapshot restore",
                              hint='use "refuse", "remove" or "keep"')
    return choices.index(newer_jobs)


def _load_options(threads: int, stage: str | None, part: tuple[int, int],
                  allow_erased_keys: bool) -> core.LoadOptions:
    try:
        index, count = part
        return core.LoadOptions(threads, stage or "", index, count,
                                bool(allow_erased_keys))
    except (TypeError, ValueError):
        raise InvalidArgument(
            f"threads is {threads!r}, stage {stage!r} and part {part!r}",
            action="snapshot restore",
            hint="give a count, a name and a pair such as (0, 4)") from None


def _adapt(progress: Progress) -> Callable[..., object]:
    if progress is None:
        return lambda *fields: None
    return lambda *fields: progress(SnapshotProgress(*fields))


def _info(fields: dict[str, Any]) -> SnapshotInfo:
    fields["tables"] = {name: SnapshotTable(*table)
                        for name, table in fields["tables"].items()}
    return SnapshotInfo(**fields)
