"""The table behind an embedding module."""

from __future__ import annotations

import copy
import enum
import uuid
import weakref
from collections.abc import Callable
from typing import Any, NamedTuple

import torch
from torch import Tensor

from paramo import _core
from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition, InvalidArgument, SchemaMismatch
from paramo.row_state import with_lr_scale
from paramo.rules import AdamW, Initializer, Normal, Rule, UncorrectedAdam
from paramo.table import Table
from paramo.torch import assigns, peers
from paramo.torch.messages import invalid, warn, warn_resumed
from paramo.torch.names import digest, find_table, step_count_name, table_name
from paramo.torch.step import translate
from paramo.torch.step.translate import Group, array, key_array
from paramo.torch.table import limits, row_ages
from paramo.torch.table.checks import RowChecks
from paramo.torch.table.padding import Padding
from paramo.torch.table.sparse_adam import StepCount
from paramo.torch.tensor.gradient import RowGradient, Sparse
from paramo.torch.tensor.virtual import Virtual
from paramo.torch.tensor.weight import TableRows

# All live tables, by the id of their weight.
by_handle: weakref.WeakValueDictionary[int, Rows] = (
    weakref.WeakValueDictionary())


def all_rows() -> list[Rows]:
    """Returns the live tables; other threads may add some meanwhile."""
    return [rows for ref in by_handle.valuerefs()
            if (rows := ref()) and not rows.cluster.closed]


class ModelScale(Normal):
    """Measured on a module's weight; an existing table keeps its own."""


class PlannedKeys(NamedTuple):
    """The distinct keys of a lookup, with the plan that routes them."""

    keys: Tensor
    table: Table
    plan: _core.KeyPlan


class State(enum.Enum):
    """A table cannot be created before its rule is known, which may be at the
    first step. Until then it is STAGED: loaded rows are in this process, and
    other keys are read from an empty table with the same initializer.
    """

    STAGED = enum.auto()
    BOUND = enum.auto()  # to a table in the cluster
    CLOSED = enum.auto()  # converted, and its optimizer is closed
    READ_ONLY = enum.auto()  # attached


class Rows:
    """One table with its gradient. Other code only reads its attributes.

    Args:
        existing: what to do with rows that the cluster has.
        pushes_in_backward: while it has no owner.
        unscaled: the module removes the loss scale itself.
        is_numbered: `name` is a default; see `model.numbered`.
    """

    def __init__(self, cluster: Cluster, name: str, dim: int,
                 rule: Rule | None, options: dict[str, Any],
                 count: int | None = None, *, existing: str | None = None,
                 pushes_in_backward: bool = False,
                 unscaled: bool = False, is_numbered: bool = False) -> None:
        self.cluster, self.state = cluster, State.STAGED
        self.name = self.declared = table_name(name)  # see `redirect`
        self.dim, self.is_numbered = dim, is_numbered
        self.options = options
        self.rule = rule
        self.has_own_rule = rule is not None
        self.existing = existing
        self.table: Table | None = None
        self.staged: Sparse | None = None  # sorted by key
        self.padding: Padding | None = None
        # Returns the optimizer that pushes the gradient, if it is known.
        self.owner: Callable[[], Any] = lambda: None
        self.pushes_in_backward, self.unscaled = pushes_in_backward, unscaled
        self.is_copy = False
        self.count = count  # num_embeddings
        self.is_bounded = False  # keys must be below `count`
        self.has_outside_keys = False  # a lookup had one beyond `count`
        self.is_uploaded = False  # all its rows came from a local weight
        self.was_loaded = False  # since its last step
        self.was_resumed = False  # and has not been trained here since
        # Has the rule and the rate, although another optimizer sends the steps.
        self._followed: torch.optim.Optimizer | None = None
        self.gradient = RowGradient(TableRows(self))
        self.planned: PlannedKeys | None = None  # of the last backward pass
        self._initial: Table | None = None
        self._given_init = options.get("init")
        self._first_lr = 0.0
        self.checks = RowChecks(self.name)
        self.step_count = StepCount(cluster, step_count_name(self.name))
        by_handle[id(self.gradient.handle)] = self

    def __deepcopy__(self, memo: dict[int, Any]) -> Rows:
        other = Rows(self.cluster, self.helper_name("copy", uuid.uuid4().int),
                     self.dim, self.rule if self.has_own_rule else None,
                     {**self.options, "seed": self.seed}, self.count)
        other.staged, other.is_copy = self.stored(), True
        other.pushes_in_backward = self.pushes_in_backward
        other.is_bounded = self.is_bounded
        other.padding = copy.deepcopy(self.padding)
        handle = self.gradient.handle
        memo[id(handle)] = other.gradient.handle.requires_grad_(
            handle.requires_grad)
        return other

    def take_over(self, weight: Tensor) -> None:
        """Makes a converted module's weight the weight of this table."""
        self.is_bounded, self.is_uploaded = True, not weight.is_meta
        by_handle[id(weight)] = by_handle.pop(id(self.gradient.handle))
        self.gradient.handle = self.gradient.handle.replace(weight)

    def follow(self, optimizer: torch.optim.Optimizer) -> None:
        """Takes the place of an optimizer that steps in the backward pass."""
        self._followed, self.has_own_rule = optimizer, True
        self.rule = translate.rule_of(optimizer, optimizer.param_groups[0])

    @property
    def is_closed(self) -> bool:
        return self.state is State.CLOSED

    def drive(self, owner: Callable[[], Any], existing: str | None) -> None:
        """Gives it to an optimizer, whose `existing` is the default."""
        self.owner, self.existing = owner, self.existing or existing

    def release(self, closes: bool = False) -> None:
        """Takes it from its optimizer."""
        self.owner = lambda: None
        if closes and self.is_bounded:
            self.state = State.CLOSED

    def resume(self) -> None:
        """Keeps the cluster's rows, whatever the program has asked for."""
        self.existing = "resume"

    def use_seed(self, seed: int) -> None:
        self.options["seed"] = seed

    def inherit_limits(self, table: Table) -> None:
        """Copies the limits of `table` that the program does not set."""
        self.options = limits.of(table) | self.options

    def use_rule(self, rule: Rule) -> None:
        self.rule = rule

    def stage(self, rows: Sparse | None) -> Sparse | None:
        """Replaces the rows that only this process has, and returns them."""
        staged, self.staged = self.staged, rows
        return staged

    def discard_staged(self, kept: int | None) -> None:
        """Starts a converted table without its module's rows, but for one."""
        staged, self.is_uploaded = self.stage(None), False
        if staged is not None and kept is not None:
            keys = torch.tensor([kept], device="cpu")
            self.staged = keys, staged[1][keys]

    def keep_padding(self, key: int) -> None:
        """Call this once the first rows are staged."""
        if self.staged is not None:
            self.padding = Padding(key, torch.zeros_like(self.staged[1][0]))
            self.padding.note(*self.staged)

    def note_restore(self) -> None:
        """Follows a restore that has replaced the table."""
        self.step_count.forget()
        self._initial = self.cluster.table(self.name)
        self.use_seed(self._initial._core.info["seed"])
        self.staged, self.existing, self.was_loaded = None, "resume", True
        if self.table is not None:
            self.open()

    @property
    def is_restored(self) -> bool:
        return self.existing == "resume" and self._initial is not None

    def take_load(self) -> bool:
        """Returns whether rows were loaded since the last step or call."""
        loaded, self.was_loaded = self.was_loaded, False
        return loaded

    def note_outside_key(self) -> None:
        self.has_outside_keys = not self.is_bounded

    def use_plan(self, planned: PlannedKeys) -> None:
        """Offers the next push the routing of a lookup's keys."""
        self.planned = planned

    def redirect(self, name: str) -> None:
        """Uses another table from now on, such as that of a model's copy."""
        if self.is_closed and self.is_replaced():
            self.existing = None
        elif self.is_closed and name != self.name:
            self.staged, self.existing = self.stored(), None
        self.name, self.table, self._initial = name, None, None
        if self.state is State.BOUND:
            self.state = State.STAGED
        self.step_count = StepCount(self.cluster, step_count_name(name))
        self.checks.moments_loaded()
        if self.pushes_in_backward:
            self.open()

    def is_replaced(self) -> bool:
        """Whether its table has been dropped, renamed or restored."""
        if self.table is None:
            return False
        found = find_table(self.cluster, self.name)
        own = self.table._core.info["id"]
        return found is None or found._core.info["id"] != own

    def stage_first(self, weight: Tensor) -> None:
        """Starts the rows from key 0 on with `weight`, [n, dim]."""
        weight = weight[:self.count].float()
        self.write(torch.arange(len(weight), device="cpu"), weight)

    def read_from(self, table: Table) -> None:
        self.table, self.staged, self.state = table, None, State.READ_ONLY
        self.name = table.name

    def check_writable(self) -> None:
        if self.state is State.READ_ONLY:
            raise invalid(f"{self.name} was opened read-only by attach",
                          "load or train a model that is not attached")

    @property
    def seed(self) -> int:
        return int(self.source()._core.info["seed"])

    @property
    def has_sparse_adam(self) -> bool:
        """Whether `step_count` determines the bias correction."""
        return isinstance(self.rule, UncorrectedAdam) and (
            not self.has_own_rule or self._followed is not None)

    def source(self) -> Table:
        """Returns the table that lookups read."""
        if self.table is not None:
            return self.table
        # A reader may have started before the trainer created the table.
        awaited = (self.existing == "resume" and self._initial is not None
                   and self._initial.name != self.name)
        if awaited or (self._initial is None and self.existing != "reset"):
            found = find_table(self.cluster, self.name)
            if found is not None and self._resumes(found):
                self._initial, self.staged = found, None
            elif not (awaited or self.is_bounded) and self.existing == "resume":
                self._warn_of_similar_tables()
        self._initial = self._initial or self.blank()
        return self._initial

    def _warn_of_similar_tables(self) -> None:
        if names := [x["name"] for x in self.cluster.tables()
                     if x["name"].endswith(f".rows.{self.name}")]:
            warn(f"the cluster has no table {self.name!r} to resume, so all "
                 f"rows have initial values. It has {', '.join(names)}; to "
                 "read a model that distribute trains, call attach")

    def blank(self) -> Table:
        """Returns an empty table with this one's initial rows."""
        spec = {key: self.options[key] for key in ("init", "seed", "storage")
                if key in self.options}
        return self.cluster.table(
            self.helper_name("initial", digest(repr((self.dim, spec)))),
            self.dim, **spec)

    def helper_name(self, kind: str, number: int) -> str:
        """Extends the table's name, to stay within a certificate's prefix."""
        return f"{self.name.partition('.copy-')[0][:80]}.{kind}-{number:x}"

    def open(self) -> Table:
        """Creates or opens the table. An existing one keeps its schedule, and
        the limits that the options do not name."""
        options = copy.copy(self.options)
        # Another module's weight may have given the table its scale.
        is_measured = isinstance(options.get("init"), ModelScale) or (
            self.is_bounded and options.get("init") == Normal(1))
        if found := find_table(self.cluster, self.name):
            options.setdefault("schedule", found.schedule)
            options |= limits.of(found)
            if is_measured:
                options["init"] = Normal(found._core.info["initializer"][1])
            if self.has_sparse_adam and found.rule == "adam":
                self.rule = translate.with_row_steps(self.rule)
            if not self.has_own_rule:
                self.rule = translate.with_lr(self.rule,
                                              found.rule_params["lr"])
        try:
            self.table = self.cluster.table(self.name, self.dim, rule=self.rule,
                                            **options)
        except SchemaMismatch:
            if is_measured and not found:  # a peer has just created it
                return self.open()
            if self.options.get("init") is self._given_init:
                raise
            # Release 0.2.0 ignored the call that `set_init` stands for.
            self.options["init"] = self._given_init
            return self.open()
        except (FailedPrecondition, InvalidArgument) as error:
            is_unknown = UncorrectedAdam.name in str(error)
            if not (self.has_sparse_adam and is_unknown):
                raise
            self.rule = translate.with_row_steps(self.rule)  # an older cluster
            return self.open()
        self.table = limits.apply(self.cluster, self.table, self.options)
        if self.state is State.STAGED:
            self.state = State.BOUND
        return self.table

    def check_options(self) -> None:
        """Raises what creating the table would, before a reset drops it."""
        if (self.options.keys() - {"init", "seed"} or not isinstance(
                self.options.get("init"), Initializer | None)):
            name = self.helper_name("probe", uuid.uuid4().int >> 64)
            self.cluster.table(name, self.dim, **self.options)
            self.cluster.drop(name)

    def create(self, moments: dict[str, Any] | None = None,
               new: Table | None = None) -> Table:
        """Opens the table and, unless it resumes, uploads the staged rows.

        Args:
            new: the table, if this process has just created it.
        """
        if new is not None:
            self.table, self.state, self.was_resumed = new, State.BOUND, False
        elif self.existing == "reset" and find_table(self.cluster, self.name):
            self.check_options()
            self.cluster.drop(self.name)
        table = new or self.open()
        is_empty = new is not None and peers.await_setup(self.cluster)
        resumes = not is_empty and self._resumes(table)
        if self.has_sparse_adam and not resumes:
            self.step_count.load(moments or {})
        if resumes and self.staged is not None and self.is_bounded:
            self._add_missing(table, *self.staged)
        elif not resumes and self.staged is not None:
            keys, values = self.staged
            if isinstance(self.options.get("init"), ModelScale):
                limits.check_upload(table, len(keys))
            if moments and len(keys) != self.count:  # with admission
                moments = {name: x.to_dense()[keys] if getattr(x, "ndim", 0)
                           else x for name, x in moments.items()}
            table.assign(key_array(keys), array(values), translate.from_torch(
                table.rule, moments or {}, values.shape))
        self.staged = None
        return table

    def _add_missing(self, table: Table, keys: Tensor, values: Tensor) -> None:
        """Uploads the rows by which a vocabulary has grown, or that a limit
        has dropped. Under max_rows they would displace the trained rows."""
        probes = keys[-1:].tolist() + (
            [self.padding.key] if self.padding else [])
        if not (table._limits().max_rows
                or table.read(probes).state["count"].all()):
            part = table._push_part(key_array(keys), array(values))
            self.cluster._core.push([part], initial=True)

    def bind(self, optimizer: torch.optim.Optimizer, group: Group,
             take_new: Callable[[Rows], Table | None] | None = None) -> None:
        """Creates the table for an optimizer. All workers call this.

        Args:
            take_new: see `NewTables.take`.
        """
        self.check_writable()
        self.state = State.STAGED if self.table is None else State.BOUND
        if not self._first_lr:
            # A warm-up by hand has changed the group's rate before any step.
            default = translate.member(optimizer, group).defaults.get("lr")
            is_rule = self.rule and self.rule.params().get("lr") == default
            self._first_lr = float(
                (default if is_rule else group.get("lr")) or 0)
        if self.table is not None:
            return
        if not self.has_own_rule:
            self.rule = translate.rule_of(optimizer, group)
        moments = (None if self.has_own_rule or self.staged is None
                   else optimizer.state.get(self.gradient.handle))
        if moments and any(isinstance(moment, Virtual)
                           or getattr(moment, "shape", ()) == (1, 1)
                           for moment in moments.values()):
            moments = None  # made for the table's weight, and never used
        if (peers.is_rejoining(self.cluster)
                and find_table(self.cluster, self.name)):
            if self.existing == "reset":  # the peers are training these rows
                self.existing = "resume"
            self.create(moments)
        else:
            peers.once(self.cluster, lambda: self.create(
                moments, take_new(self) if take_new else None))
        if self.table is None:  # another worker has created it
            self.open()
        self.staged = None

    def pull(self, keys: Tensor) -> Tensor:
        """Returns exact rows [n, dim] on the CPU."""
        return self.overlay(keys, torch.from_numpy(
            self.source().pull(key_array(keys), codec="f32")))

    def overlay(self, keys: Tensor, rows: Tensor) -> Tensor:
        """Replaces pulled rows with staged ones."""
        if self.padding is not None:
            self.padding.overlay(self.table or self._initial, keys, rows)
        if self.staged is not None and len(self.staged[0]):
            known, values = self.staged
            at = torch.searchsorted(known, keys.cpu()).clamp(max=len(known) - 1)
            found = known[at] == keys.cpu()
            rows[found] = values[at[found]].to(rows.device)
        return rows

    def stored(self, bytes_max: float = float("inf")) -> Sparse | None:
        """Returns all stored rows by key, or None if they exceed the limit."""
        table = self.source()
        if self.staged is not None:
            return self.staged
        keys = [torch.empty(0, dtype=torch.int64, device="cpu")]
        values = [torch.empty(0, self.dim, dtype=torch.float32, device="cpu")]
        for batch in table.scan():
            bytes_max -= batch.values.nbytes
            if bytes_max < 0:
                return None
            keys.append(torch.from_numpy(batch.keys.view("int64")))
            values.append(torch.from_numpy(batch.values))
        ordered, order = torch.cat(keys).sort()
        return ordered, self.overlay(ordered, torch.cat(values)[order])

    def replace(self, keys: Tensor, values: Tensor,
                newest_first: Tensor | None = None) -> None:
        """Makes these the only stored rows; see `row_ages` for the order."""
        keys, order = keys.cpu().sort()
        values = values.detach().cpu().float()[order]
        if self.padding is not None:
            self.padding.note(keys, values)
        if self.is_closed:  # the cluster's dense layers would not follow
            self.staged, self._initial = (keys, values), self.blank()
            self.table = self.existing = None
            return
        if self.table is None:
            self.staged, self._initial = (keys, values), None
            self.existing = "reset"
            return
        if not assigns.prepare(self.cluster):
            return
        self.staged, self.was_loaded = None, True
        # Deleting first leaves room for the new rows under max_rows.
        for batch in self.table.scan():
            found = torch.from_numpy(batch.keys.view("int64"))
            self.table.delete(key_array(found[~torch.isin(found, keys)]))
        state = None if newest_first is None else row_ages.loaded_counters(
            self.table, keys, newest_first.cpu())
        self.table.assign(key_array(keys), array(values), state)

    def pull_for_write(self, keys: Tensor) -> Tensor:
        """As `pull`, but does not decide yet whether the table resumes."""
        if self.table or self._initial:
            return self.pull(keys)
        return self.overlay(keys, torch.from_numpy(
            self.blank().pull(key_array(keys), codec="f32")))

    def write(self, keys: Tensor, values: Tensor) -> None:
        """Sets some rows; before the first step, the rows to start from."""
        self.check_writable()
        if self.padding is not None:
            self.padding.note(keys, values)
        if self.table is not None and self.staged is None:
            table = self.table
            assigns.run(self.cluster,
                        lambda: table.assign(key_array(keys), array(values)))
        elif not self._ignores_initial_rows():
            if self.staged is not None:
                kept = ~torch.isin(self.staged[0], keys)
                keys = torch.cat([self.staged[0][kept], keys])
                values = torch.cat([self.staged[1][kept], values])
            keys, order = keys.sort()
            self.staged = keys, values[order]

    def set_init(self, init: Initializer) -> bool:
        """Replaces the initializer; returns False once the table exists."""
        if self.table is None and not self._ignores_initial_rows():
            self.options["init"], self.staged, self._initial = init, None, None
        return self.table is None

    def _ignores_initial_rows(self) -> bool:
        resumes = (self.table is None and self._initial is not None
                   and self._initial.name == self.name)
        if resumes:
            warn(f"{self.name} resumes from the cluster's rows, so this write "
                 "before the first step is ignored; use load_state_dict")
        return resumes

    def decays(self, group: Group) -> bool:
        """Whether `push_parts` adds weight decay to the gradient."""
        if self._followed is not None:
            group = self._followed.param_groups[0]
        elif self.has_own_rule:
            return False
        return bool(group.get("weight_decay")) and not isinstance(
            self.rule, AdamW)

    def push_parts(self, optimizer: torch.optim.Optimizer, group: Group,
                   held: Sparse, weights: Any,
                   scales: translate.Scales) -> list[Any]:
        """Returns this table's share of a step's push.

        Args:
            held: its gradient, on the host.
            weights: the same rows' values, if it `decays`.
        """
        keys, grad = held
        self.was_resumed = self.was_loaded = False
        if self._followed is not None:
            optimizer, group = self._followed, self._followed.param_groups[0]
        if self.rule is None or (self.has_own_rule and not self._followed):
            first = float(group.get("initial_lr", self._first_lr))
            scale = float(group["lr"]) / first if first else 1.0
            if scale > 1 and "initial_lr" not in group:
                warn(f"{self.name} scales its rule's rate by the optimizer's "
                     "rate over that of the first step. For a warm-up by hand, "
                     'set the group\'s "initial_lr" to the final rate')
        else:
            self.checks.check_step(
                optimizer.state.setdefault(self.gradient.handle, {}),
                self.rule, group)
            scale = scales.of(self.rule, optimizer, group)
            grad = translate.effective_gradient(
                grad, lambda: weights, self.rule, group)
        counted: list[Any] = []
        if self.has_sparse_adam:
            correction, *counted = self.step_count.advance(self.source())
            scale *= correction
        return [self.part_for(self.source(), keys, grad, self.planned, scale),
                *counted]

    def part_for(self, table: Table, keys: Tensor, grad: Tensor,
                 planned: PlannedKeys | None, lr_scale: float = 1.0) -> Any:
        """Returns a push of `grad`, which reuses `planned` if that fits."""
        if (planned and planned.keys is keys and planned.table is table
                and grad.shape == (len(keys), self.dim)
                and grad.dtype is torch.float32):
            return with_lr_scale((table._core, planned.plan, array(grad.cpu())),
                                 lr_scale)
        return table._push_part(key_array(keys), array(grad), lr_scale)

    def _resumes(self, table: Table) -> bool:
        found = next(table.scan(batch_rows=1), None) is not None
        if found and self.existing is None:
            warn_resumed(self.name)
        self.was_resumed = found
        return found
