"""Manages the table behind an embedding module."""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import math
import weakref
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

import torch
from torch import Tensor

from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition, NotFound
from paramo.internal import Link
from paramo.rules import Initializer, Rule
from paramo.table import Table
from paramo.table_batch import Edits, have_rows
from paramo.torch.messages import invalid, table_replaced, warn, warn_resumed
from paramo.torch.table import stored_rows
from paramo.torch.table.checkpoints.saved_table import (
    Part,
    PendingRows,
    SavedTable,
)
from paramo.torch.table.checks import RowChecks
from paramo.torch.table.gradients.gradient import RowGradient, Sparse
from paramo.torch.table.gradients.pusher import Pusher
from paramo.torch.table.initial import upload
from paramo.torch.table.initial.reset import TableReset, admit_reset
from paramo.torch.table.kept_rows import KeptRows
from paramo.torch.table.local_rows import LocalRows
from paramo.torch.table.marks import Marks, WriteCheck
from paramo.torch.table.role import OWN_TABLE, Origin, Role
from paramo.torch.table.row_source import TableRows
from paramo.torch.table.rules import translate
from paramo.torch.table.rules.sparse_adam import StepCount
from paramo.torch.table.rules.translate import Group, array, key_array
from paramo.torch.table.spec import TableSpec, Winner
from paramo.torch.table.target import Target, check_options, initializer_of
from paramo.torch.table.weight_writes import Result, WeightWrites
from paramo.torch.team import team_of
from paramo.torch.tensor.virtual import Virtual

# All live tables, by the id of their weight.
by_handle: weakref.WeakValueDictionary[int, Rows] = (
    weakref.WeakValueDictionary()
)
_numbers = itertools.count()
_COPIED_BYTES_MAX = 1 << 30


def all_rows() -> list[Rows]:
    """Returns the live tables; other threads may add some meanwhile."""
    found = [rows for ref in by_handle.valuerefs() if (rows := ref())]
    closed = {x for x in {rows.cluster for rows in found} if x.closed}
    return [rows for rows in found if rows.cluster not in closed]


def are_unused(moments: Mapping[str, Any]) -> bool:
    """Returns whether an optimizer has only created them for the weight."""
    return any(
        isinstance(x, Virtual) or getattr(x, "shape", ()) == (1, 1)
        for x in moments.values()
    )


class Staged(NamedTuple):
    """Stands for a table that cannot be created before its rule is known, which
    may be at the first step. Until then, lookups read the table that it will
    resume, or an empty one with the same initializer."""

    table: Table | None = None


class Bound(NamedTuple):
    table: Table


class Served(NamedTuple):
    """Holds the read-only table of an attached model."""

    table: Table


class Rows:
    """Holds one table with its gradient, and alone changes its backing.

    Attributes:
        number, ref: identify it without keeping it alive.
        table: None until the table is created or opened.
        ids_device: that of its last lookup, for which `prefetch` plans.
        winner: None resumes the cluster's rows with a warning.
        owner: returns what pushes the gradient, if that is known.
        role: its part in the model whose run last drove it.
        store: the URL of the snapshots that its checkpoints refer to, if any.
        last_snapshot: the name and the step of a snapshot of the present rows,
            and the part of a checkpoint that has not yet used it.
    """

    def __init__(
        self,
        cluster: Cluster,
        spec: TableSpec,
        rule: Rule | None,
        options: dict[str, Any],
        winner: Winner | None = None,
    ) -> None:
        self.cluster = cluster
        self.spec = spec
        self.winner = winner
        self.dim = spec.dim
        self.count = spec.count
        target = Target(cluster, spec, options)
        self.target = target
        self.local = LocalRows()
        self._kept = KeptRows()
        self.pusher = Pusher(rule, StepCount(cluster, lambda: target.name))
        self.gradient = RowGradient(TableRows(self))
        self.checks = RowChecks(spec.declared)
        self.write_check = WriteCheck(cluster)
        self.writes = WeightWrites(self.write_check)
        self.number = next(_numbers)
        self.ref = weakref.ref(self)
        self.ids_device = torch.device("cpu")
        self._back(Staged())
        self.owner: Callable[[], Any] = lambda: None
        self.role = Role(cluster)
        self.store: str | None = None
        self.loaded_origin: Origin | None = None  # of the last checkpoint
        self.last_snapshot: tuple[str, int, Part] | None = None
        self.may_have_twin = True  # until a step has looked; see twins.py
        self.is_closed = False  # converted, and its optimizer is closed
        self.is_preloaded = False  # only a load makes it replace the table
        self.is_loading = False  # the program is loading a checkpoint
        self.was_loaded = False  # since its last step
        self.was_resumed = False  # and has not been trained here since
        by_handle[id(self.gradient.handle)] = self

    def __deepcopy__(self, memo: dict[int, Any]) -> Rows:
        with self.exporting():  # a served version has no seed, and is refused
            stored = self.stored()
        pusher = self.pusher
        handle = self.gradient.handle
        spec = dataclasses.replace(
            self.spec,
            declared=self.target.helper_name("copy"),
            is_copy=True,
            is_numbered=False,
            is_derived=False,
        )
        other = Rows(
            self.cluster,
            spec,
            pusher.rule if pusher.has_own_rule else None,
            self.target.options | self._initial_options(),
        )
        other.local.staged = stored
        other.local.padding = self.local.padding
        other.store = self.store
        memo[id(handle)] = other.gradient.handle.requires_grad_(
            handle.requires_grad
        )
        return other

    @property
    def name(self) -> str:
        return self.target.name

    @property
    def seed(self) -> int:
        return int(self.source()._core.info["seed"])

    @property
    def loads_in_place(self) -> bool:
        """Returns whether a load or a write changes the cluster's table. The
        cluster's dense layers would not follow the table of a run that has
        ended."""
        is_detached = self.role.is_detached and not self.owner()
        return self.table is not None and not (self.is_closed or is_detached)

    def take_over(self, weight: Tensor) -> None:
        """Makes a converted module's weight the weight of this table."""
        self.local.is_whole = not weight.is_meta
        by_handle[id(weight)] = by_handle.pop(id(self.gradient.handle))
        self.gradient.handle = self.gradient.handle.replace(weight)

    def drive(self, owner: Callable[[], Any], winner: Winner | None) -> None:
        """Gives it to an optimizer, whose `winner` is the default."""
        self.owner = owner
        self.winner = self.winner or winner

    def release(self, closes: bool = False) -> None:
        """Takes it from its optimizer."""
        self.owner = lambda: None
        self._kept.clear()
        self.is_closed |= closes and self.spec.is_bounded
        if self.is_closed:  # the next start's `existing=` decides the moments
            self.checks.moments_loaded()

    def resume(self) -> None:
        """Keeps the cluster's rows, whatever the program has asked for."""
        self.winner = Winner.CLUSTER

    @contextlib.contextmanager
    def loading(self) -> Iterator[None]:
        """Keeps a read of the table's settings from announcing a resume."""
        self.is_loading = True
        try:
            yield
        finally:
            self.is_loading = False

    def note_load(self) -> None:
        """Notes that the program loads rows into the cluster's table."""
        self.local.clear()
        self.was_loaded = True

    def note_change(self) -> None:
        """Follows a change of the table outside a step."""
        self.last_snapshot = None
        self.pusher.step_count.forget()

    def note_push(self) -> None:
        self.write_check.check_step()
        self.checks.saved_rows.check_step()
        if self.checks.copies.held:
            self.checks.copies.clear()
        self.writes.steps += 1
        self._kept.clear()
        self.was_resumed = self.was_loaded = False
        self.last_snapshot = None

    def take_load(self) -> bool:
        """Returns whether rows were loaded since the last step or call."""
        loaded = self.was_loaded
        self.was_loaded = False
        return loaded

    def redirect(self, name: str) -> None:
        """Uses another table from now on, such as that of a model's copy."""
        self.check_writable()
        if self.is_closed:
            is_pending = self.local.pending is not None
            if name != self.name and not (is_pending or self.is_replaced()):
                self.local.staged = self.stored()
            self.winner = None
        self.target.name = name
        self._unbind()
        self.pusher.step_count = StepCount(self.cluster, lambda: name)
        self.checks.moments_loaded()

    def is_replaced(self) -> bool:
        """Returns whether its table has been dropped, renamed or restored."""
        if self.table is None:
            return False
        found = self.target.find()
        own = self.table._core.info["id"]
        return found is None or found._core.info["id"] != own

    def serve(self, table: Table, reader: Table) -> None:
        self._back(Served(reader))
        self.target.name = table.name
        self.local.clear()
        self.may_have_twin = True  # until a step has looked; see twins.py
        self.is_closed = False

    def check_writable(self) -> None:
        if self.is_served:
            raise invalid(
                f"{self.name} was opened read-only by attach",
                "load or train a model that is not attached",
            )

    def check_current(self, is_lookup: bool = False) -> None:
        """Raises FailedPrecondition if the module's run has ended, and the
        table has since left the module's dense layers behind."""
        if self.is_served or not self._has_left_table():
            return
        if self.role.has_later_run(is_lookup) and not self.is_replaced():
            raise FailedPrecondition(
                f"a later run has changed {self.name}, which no longer fits "
                "this module's dense layers",
                action="read a module after its run",
                hint="use the later run's module, or resume or attach this "
                "one. To keep a module as it is, take copy.deepcopy(model) "
                "before the next run",
            )

    @contextlib.contextmanager
    def exporting(self) -> Iterator[None]:
        """Surrounds a read of all rows, which must fit the dense layers."""
        self.checks.check_saved()
        self.check_current()
        if check := getattr(self.owner(), "before_prediction", None):
            check(self)
        try:
            yield
        except NotFound as error:
            self._check_present(error)
            raise

    def source(self) -> Table:
        """Returns the table that lookups read."""
        if self.table is not None:
            return self.table
        table = self._backing.table
        # A reader may have started before the trainer created the table.
        resumes = self.winner is Winner.CLUSTER
        awaited = resumes and table is not None and table.name != self.name
        if awaited or (table is None and self.winner is not Winner.LOCAL):
            found = self.target.find()
            if found and self._note_rows(self._has_start(found)):
                table = found
                self.local.clear()
            elif resumes and not (awaited or self.spec.is_bounded):
                self.warn_of_similar_tables()
        self._back(Staged(table := table or self.target.blank()))
        return table

    def open(self, opened: Table | None = None) -> Table:
        table = opened or self.target.open(self.pusher, self.role.sharing)
        self._back(Bound(table))
        return table

    def check_replaceable(self) -> None:
        """Raises FailedPrecondition if another model uses the table."""
        cause = "the loaded rows" if self.is_preloaded else "the reset"
        self.role.sharing.check(self.name, cause, OWN_TABLE)

    def create(self, moments: dict[str, Any] | None = None) -> Table:
        """Opens the table and, unless it resumes, uploads the staged rows."""
        marks = Marks(self.cluster, self.name)
        replaces = self.name in marks.tables and upload.replaces_table(
            self, moments, marks
        )
        if replaces:
            self.check_replaceable()
            check_options(self.cluster, [self.target])
            self.target.warn_of_lost_limits()
            Link(self.cluster).settle()
        marks.clear([self.name], [self.name] * replaces)
        table = self.target.open(self.pusher, self.role.sharing)
        opened = upload.Opened(self, table, have_rows([table])[0], moments)
        upload.upload(self.cluster, [opened], marks)
        return table

    @contextlib.contextmanager
    def uploading(
        self,
        table: Table,
        resumes: bool,
        has_rows: bool,
        moments: dict[str, Any] | None,
        edits: Edits,
    ) -> Iterator[None]:
        """Binds the table, unless the block fails to send the `edits`."""
        staged = self.local.staged
        backing = self._backing
        self._back(Bound(table))
        try:
            if not (self._note_rows(resumes) or self.is_preloaded):
                self.target.on_first_rows(initializer_of(table))
            has_moments = not resumes and self._load_snapshots(table, moments)
            if self.pusher.has_sparse_adam and not (resumes or has_moments):
                self.pusher.step_count.start(moments or {}, edits)
            if resumes:
                self.local.staged = None
                if staged is not None and self.spec.is_bounded:
                    self._add_missing(table, *staged, edits)
            elif self.local.files:
                self.local.files.load(self.cluster, table)
            elif staged is not None:
                keys, values = staged
                if moments and not has_moments and len(keys) != self.count:
                    moments = {
                        name: x.to_dense()[keys] if getattr(x, "ndim", 0) else x
                        for name, x in moments.items()
                    }
                state = None
                if not has_moments:
                    state = translate.from_torch(
                        table.rule, moments or {}, values.shape
                    )
                arrays = key_array(keys), array(values)
                if has_rows:
                    upload.complete(table, *arrays, state)
                else:
                    edits.assign(table, *arrays, upload.unless_zero(state))
            yield
        except BaseException:
            self.local.staged = staged
            self._back(backing)
            raise
        self.local.clear()
        self.is_preloaded = False

    def take_rule(
        self, optimizer: torch.optim.Optimizer, group: Group
    ) -> dict[str, Any] | None:
        """Prepares it for an optimizer. Returns the moments to upload."""
        self.check_writable()
        self.may_have_twin = True  # until a step has looked; see twins.py
        self.is_closed = False
        self.pusher.note_first_rate(optimizer, group)
        if self.table is not None or self.pusher.has_own_rule:
            return None
        self.pusher.rule = translate.table_rule_of(optimizer, group)
        moments: dict[str, Any] = optimizer.state.get(self.gradient.handle, {})
        is_local = self.local.staged is not None or self.local.pending
        return moments if is_local and not are_unused(moments) else None

    def pull(self, keys: Tensor, for_write: bool = False) -> Tensor:
        """Returns exact rows [n, dim] on the CPU.

        A pull `for_write` does not decide yet whether the table resumes.
        """
        if self.role.is_detached:
            self.check_current(is_lookup=True)
        is_undecided = for_write and self._backing.table is None
        table = self.target.blank() if is_undecided else self.source()
        try:
            rows = table.pull(key_array(keys), codec="f32")
        except NotFound as error:
            self._check_present(error)
            raise
        return self.overlay(keys, torch.from_numpy(rows))

    def pull_shared(self, keys: Tensor) -> Tensor:
        """As `pull`, for consecutive keys. The result must not be changed."""
        self.check_current(is_lookup=True)
        table = self.source()
        local = self.local
        if (
            isinstance(table, Table)  # and not an attached version
            and local.staged is None
            and local.pending is None
            and KeptRows.gains(len(keys), self.dim, self.cluster.shards)
        ):
            with contextlib.suppress(NotFound):  # `pull` names the cause
                return self._kept.read(table, local.padding, keys, self.pull)
        self._kept.clear()
        return self.pull(keys)

    def overlay(self, keys: Tensor, rows: Tensor) -> Tensor:
        """Replaces pulled rows with those that only this process has."""
        self.local.overlay(self._backing.table, keys, rows)
        return rows

    def stored_keys(self, count_max: float = math.inf) -> Tensor | None:
        """Returns the keys of `stored`, or None if a table has too many."""
        table = self._holder()
        if table is None:
            return self.local.staged and self.local.staged[0]
        return stored_rows.list_keys(table, count_max)

    def stored(self, keys: Tensor | None = None) -> Sparse | None:
        """Returns all stored rows by key. `keys` is from `stored_keys`."""
        if (table := self._holder()) is None:
            return self.local.staged
        keys = self.stored_keys() if keys is None else keys
        assert keys is not None
        values, is_stored = stored_rows.read_values(table, keys)
        if not is_stored.all():  # deleted since the listing
            keys, values = keys[is_stored], values[is_stored]
        return keys, self.overlay(keys, values)

    def stage(self, loaded: Sparse | SavedTable) -> None:
        """Keeps loaded rows, sorted by key, until an optimizer creates the
        table. They are its only rows."""
        if not self.is_closed:
            self.is_preloaded |= self.winner is not Winner.LOCAL or bool(
                self.table
            )
        self._unbind(self.target.blank() if self.is_closed else None)
        self.winner = None if self.is_closed else Winner.LOCAL
        self.local.clear()
        if isinstance(loaded, SavedTable):
            self.local.pending = PendingRows(loaded)
        else:
            self.local.staged = loaded

    def write(
        self, keys: Tensor, values: Tensor, result: Result | None = None
    ) -> None:
        """Sets some rows; before the first step, the rows to start from.

        Args:
            result: the operator's result, if these are only its changed rows.
        """
        self.check_writable()
        self.checks.saved_rows.note_change()
        if self._has_left_table():
            self._keep_own_copy()
        self.local.note_write(keys, values)
        if (table := self.table) and self.local.staged is None:
            whole = result or Result(None, keys, values)
            team_of(self.cluster).assign(
                lambda: self.writes.assign(
                    self.role, table, keys, values, whole
                )
            )
            self.last_snapshot = None
        elif not self._ignores_initial_rows():
            self.local.add(keys, values)

    def stage_first(self, weight: Tensor) -> None:
        """Starts the rows from key 0 on with `weight`, [n, dim]."""
        weight = weight[: self.count].float()
        self.write(torch.arange(len(weight), device="cpu"), weight)

    def reset(self, init: Initializer, zeroes_padding: bool = False) -> None:
        """Gives all rows new values from `init`, without holding the rows."""
        if not admit_reset(self):
            return
        self.checks.saved_rows.note_change()
        if self.loads_in_place:
            TableReset(self, init, zeroes_padding).run(all_rows())
        elif self._has_left_table() or not self._ignores_initial_rows():
            self._reset_locally(init, zeroes_padding)

    def _reset_locally(self, init: Initializer, zeroes_padding: bool) -> None:
        target = self.target
        target.is_init_inferred |= init != target.options["init"]
        target.options["init"] = init
        if self.table is not None:
            target.options["seed"] = target.seed_after_reset(self.table)
        if self.table is not None or self.is_closed:
            keys = torch.arange(0, device="cpu")
            self.stage((keys, torch.empty(0, self.dim, device="cpu")))
        else:
            self.local.clear()
            self._unbind()
        if zeroes_padding and (padding := self.local.padding):
            self.local.padding = padding[0], torch.zeros_like(padding[1])
            self.local.keep_only_padding()

    def _check_present(self, error: NotFound) -> None:
        if self.is_replaced():
            raise table_replaced(self.name) from error

    def _has_left_table(self) -> bool:
        """Whether it still reads the table of a run that has ended."""
        return self.table is not None and not self.loads_in_place

    def _keep_own_copy(self) -> None:
        """Downloads the stored rows, so that a write changes only the module,
        as it does for the dense layers."""
        with self.exporting():
            keys = self.stored_keys(_COPIED_BYTES_MAX // (4 * self.dim))
        if keys is None:
            raise invalid(
                f"the run has ended, so a write to {self.name} must stay in "
                "the module, but its rows exceed 1 GiB",
                "write before close(), or within a new run",
            )
        stored = self.stored(keys)
        assert stored is not None
        self.target.options |= self._initial_options()
        self.stage(stored)

    def _initial_options(self) -> dict[str, Any]:
        """Returns those that give another table the same initial rows."""
        options: dict[str, Any] = {"seed": self.seed}
        if self.target.keeps_init(self.source()):
            options["init"] = initializer_of(self.source())
        return options

    def _holder(self) -> Table | None:
        """Returns the table of the stored rows, or None if they are staged."""
        table = self.source()
        if self.local.pending:
            return self.local.pending.table()
        return table if self.local.staged is None else None

    def _unbind(self, source: Table | None = None) -> None:
        self._back(Staged(source))
        self.write_check.forget()
        self.last_snapshot = None

    def _back(self, backing: Staged | Bound | Served) -> None:
        self.is_served = type(backing) is Served
        self._backing = backing
        self.table = None if type(backing) is Staged else backing.table

    def _load_snapshots(
        self, table: Table, moments: dict[str, Any] | None
    ) -> bool:
        """Fills a new table from the snapshots that the program has loaded.

        Returns whether they have given it moments.
        """
        part = Part.VALUES
        pending = self.local.pending
        if self.pusher.has_sparse_adam:
            self.pusher.step_count.open()
        if pending:
            pending.saved.load(table, part := pending.saved.weights_part(table))
        if saved := SavedTable.decode((moments or {}).get("snapshot", ())):
            saved.load(table, part := Part.MOMENTS)
        return part is not Part.VALUES

    def _add_missing(
        self, table: Table, keys: Tensor, values: Tensor, edits: Edits
    ) -> None:
        """Uploads the rows by which a vocabulary has grown, or that a limit
        has dropped. Under max_rows they would displace the trained rows."""
        probes = keys[-1:].tolist() + list((self.local.padding or ())[:1])
        if not table._limits().max_rows:
            edits.fill(table, probes, key_array(keys), array(values))

    def _has_start(self, found: Table) -> bool:
        """Returns whether the cluster's table has rows to resume. An upload
        that was interrupted does not count, so this process repeats it."""
        if not have_rows([found])[0]:
            return False
        marks = Marks(self.cluster, self.name)
        if marks.is_uploading(self.name) and upload.is_large(self, None):
            return False
        self.write_check.note(marks, self.name)
        return True

    def _ignores_initial_rows(self) -> bool:
        source = None if self.table else self._backing.table
        if resumes := source is not None and source.name == self.name:
            warn(
                f"{self.name} resumes from the cluster's rows, so this write "
                "before the first step is ignored; use load_state_dict"
            )
        return resumes

    def _note_rows(self, found: bool) -> bool:
        if found and self.winner is None and not self.is_loading:
            warn_resumed(self.name)
        self.was_resumed = found
        return found

    def warn_of_similar_tables(self) -> None:
        if names := [
            x["name"]
            for x in self.cluster.tables()
            if x["name"].endswith(f".rows.{self.name}")
            or (self.spec.is_derived and ".rows." in x["name"])
        ]:
            warn(
                f"the cluster has no table {self.name!r} to resume, so all "
                f"rows have initial values. It has {', '.join(names)}; to "
                "train one of those, pass it as name=. To read a model that "
                "distribute trains, call attach"
            )
