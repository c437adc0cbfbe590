"""Creates or opens the table in the cluster that holds a module's rows."""

from __future__ import annotations

import functools
import re
import uuid
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from torch import Tensor

from paramo.calls.table_spec import checked_limits
from paramo.cluster import Cluster
from paramo.errors import ResourceExhausted, SchemaMismatch
from paramo.internal import Link
from paramo.rules import (
    Constant,
    Initializer,
    Normal,
    Rule,
    TruncatedNormal,
    UncorrectedAdam,
    Uniform,
    UniformRange,
    Xavier,
    Zeros,
)
from paramo.table import RowLimits, Table
from paramo.table_batch import count_updates
from paramo.torch.messages import invalid, say, warn
from paramo.torch.names import derived_name, digest, find_table
from paramo.torch.table.gradients.pusher import Pusher
from paramo.torch.table.rules import decay, translate
from paramo.torch.table.sharing import Sharing
from paramo.torch.table.spec import TableSpec

Request = tuple[str, int, dict[str, Any]]  # as `Link.create_tables` takes it

_CHECKED_FLOATS_MAX = 1 << 20  # in one request
# A reset draws the lower bits of a seed; see `Target.seed_after_reset`.
_DRAWN_BITS = 36


class ModelScale(Normal):
    """Measured on a module's weight; an existing table keeps its own."""


class Target:
    """Attributes:
    options: further arguments of `Cluster.table`.
    is_init_inferred: "init" comes from the code of a meta embedding or from a
        call of `nn.init`, so an existing table keeps its own.
    on_first_rows: gets the initializer when the table starts without rows.
    """

    def __init__(
        self, cluster: Cluster, spec: TableSpec, options: dict[str, Any]
    ) -> None:
        self._cluster = cluster
        self._spec = spec
        self.options = options
        self.is_init_inferred = False
        self.on_first_rows: Callable[[Initializer], None] = lambda _: None

    @functools.cached_property
    def declared_table(self) -> str:
        """Computed at its first use, because it may open the connection."""
        if not self._spec.is_derived:
            return self._spec.declared
        return derived_name(self._cluster, self._spec.declared)

    @functools.cached_property
    def name(self) -> str:
        """Differs from `declared_table` in a copy or an adapted model."""
        return self.declared_table

    @property
    def is_synced(self) -> bool:
        return self.options.get("durability") == "synced"

    @property
    def given_init(self) -> Initializer | None:
        """Returns the program's "init", unless that is PyTorch's default."""
        init: Initializer | None = self.options.get("init")
        is_derived = self.is_init_inferred or isinstance(init, ModelScale)
        return None if is_derived or init == Normal(1) else init

    def seed_after_reset(self, old: Table) -> int:
        """Returns the seed of the table that replaces `old`.

        That table may have another initializer than the options. The seed's
        upper bits identify those options, so that they still open the table.
        """
        drawn = digest(str(old._core.info["seed"])) % (1 << _DRAWN_BITS)
        return self._reset_tag() << _DRAWN_BITS | drawn

    def keeps_init(self, table: Table) -> bool:
        """Whether the table's initializer prevails over the option "init"."""
        seed = table._core.info["seed"]
        return self.is_init_inferred or self.is_reset_seed(seed)

    def is_reset_seed(self, seed: int) -> bool:
        return seed >> _DRAWN_BITS == self._reset_tag()

    def find(self) -> Table | None:
        return find_table(self._cluster, self.name)

    def helper_name(self, kind: str, number: int | None = None) -> str:
        """Extends the table's name, to stay within a certificate's prefix."""
        number = uuid.uuid4().int >> 64 if number is None else number
        return f"{self.name.partition('.copy-')[0][:80]}.{kind}-{number:x}"

    def blank(self) -> Table:
        """Returns an empty table with this one's initial rows."""
        keys = (x for x in ("init", "seed", "storage") if x in self.options)
        dim = self._spec.dim
        options: dict[str, Any] = {x: self.options[x] for x in keys}
        if self.is_synced:
            options["durability"] = "synced"
        name = self.helper_name("initial", digest(repr((dim, options))))
        return self._cluster.table(name, dim, **options)

    def probe(self) -> Request | None:
        """Returns a table with its options, unless they are surely valid."""
        is_plain = isinstance(self.options.get("init"), Initializer | None)
        if is_plain and not self.options.keys() - {"init", "seed"}:
            return None
        return self.helper_name("probe"), self._spec.dim, self.options

    def request(self, pusher: Pusher, found: Table | None) -> Request:
        """Describes the table to open, and gives `pusher` the stored rule.

        An existing table keeps its seed, its schedule, an optimizer's weight
        decay, and the limits that the options do not name.
        """
        options = {"durability": "logged"} | self.options
        if found:
            options = {"schedule": found.schedule} | options | limits_of(found)
            options["seed"] = found._core.info["seed"]
            if self._is_measured() or self.keeps_init(found):
                options["init"] = initializer_of(found)
            if pusher.has_sparse_adam and found.rule == "adam":
                pusher.rule = translate.with_row_steps(pusher.rule)
            if not pusher.has_own_rule:
                rate = found.rule_params["lr"]
                pusher.rule = translate.with_lr(pusher.rule, rate)
        rule = pusher.rule
        if found and decay.is_of_group(rule):
            rule = decay.with_group_decay(rule, decay.stored(found))
        return self.name, self._spec.dim, {"rule": rule, **options}

    def open(self, pusher: Pusher, sharing: Sharing) -> Table:
        """Creates or opens the table that `request` describes."""
        name, dim, options = self.request(pusher, found := self.find())
        try:
            table = self._cluster.table(name, dim, **options)
        except SchemaMismatch:
            if found or not self.find():
                raise
            return self.open(pusher, sharing)  # a peer has created it
        return self.alter(table, sharing)

    def alter(self, table: Table, sharing: Sharing) -> Table:
        return _alter(self._cluster, table, self.options, sharing)

    def differences(self, rule: Rule | None) -> list[str]:
        """Returns the settings in which the existing table differs."""
        if (table := self.find()) is None:
            return []
        info = table._core.info
        limits = _changed_limits(table, self.options)
        found = [key for key in limits if key != "memory_budget"]
        found += ["width"] * (table.dim != self._spec.dim)
        storage = self.options.get("storage", info["storage"])
        found += ["storage"] * (storage != info["storage"])
        names = {table.rule, rule.name if rule else table.rule}
        is_same = len(names) == 1 or names == {"adam", UncorrectedAdam.name}
        return found + ["update rule"] * (not is_same)

    def warn_of_lost_limits(self) -> None:
        """Precedes a reset. An operator may have altered the table's limits."""
        if (table := self.find()) is None or table._core.info["version"] == 1:
            return
        before = limits_of(table)
        named = {key: self.options[key] for key in before.keys() & self.options}
        after = checked_limits(**named)
        lost = {k: x for k, x in before.items() if _is_lost(k, x, after.get(k))}
        if not lost:
            return
        names = ", ".join(f"{key}={x}" for key, x in lost.items())
        flags = " ".join(
            f"--{key.replace('_', '-')} {x}{'s' * (key == 'expire_after')}"
            for key, x in lost.items()
        )
        warn(
            f"table {table.name} is replaced, and loses limits that it had "
            f"({names}). To set them again, name them in table_options, or run "
            f"`paramo table alter {table.name} {flags}`"
        )

    def _is_measured(self) -> bool:
        """Another module's weight may have given the table its scale."""
        init = self.options.get("init")
        is_default = self._spec.is_bounded and init == Normal(1)
        return is_default or isinstance(init, ModelScale)

    def _reset_tag(self) -> int:
        return digest(repr(self.given_init)) >> _DRAWN_BITS


def check_options(cluster: Cluster, targets: Iterable[Target]) -> None:
    """Raises what creating the tables would, before a reset drops them."""
    targets = list(targets)
    check_quotas(cluster, (target.name for target in targets))
    if probes := list(filter(None, map(Target.probe, targets))):
        Link(cluster).create_tables(probes)
        Link(cluster).drop_tables(name for name, _, _ in probes)


def check_quotas(cluster: Cluster, names: Iterable[str]) -> None:
    """Raises ResourceExhausted if the quota of one of the names is full."""
    if not Link(cluster).native.has_full_quota():
        return
    if probes := [f"{x[:80]}.probe-{uuid.uuid4().hex[:16]}" for x in names]:
        try:
            Link(cluster).create_tables((name, 1, {}) for name in probes)
        except ResourceExhausted as error:
            raise ResourceExhausted(
                re.sub(r"\.probe-\w{16}", "", error.message),
                action="create or reset a model's tables",
                applied="no",
                hint="make room, as with `paramo model delete`, or ask an "
                "admin to raise the quota; `paramo quota list` shows its use",
            ) from None
        Link(cluster).drop_tables(probes)


def check_quota_takes(cluster: Cluster, table: Table, keys: Tensor) -> None:
    """Raises ResourceExhausted if the table's quota is full, and the table
    lacks one of the keys [n]."""
    if not Link(cluster).native.has_full_quota():
        return
    batches = keys.split(max(_CHECKED_FLOATS_MAX // table.dim, 1))
    counts = (count_updates([(table, translate.key_array(x))]) for x in batches)
    if all(count.all() for (count,) in counts):
        return
    try:
        check_quotas(cluster, [table.name])
    except ResourceExhausted as error:
        raise ResourceExhausted(
            f"{error.message.partition(', so ')[0]}, and the checkpoint has "
            f"keys that table {table.name} lacks",
            action="load a checkpoint",
            applied="no",
            hint=error.hint,
        ) from None


def limits_of(table: Table) -> dict[str, Any]:
    """Returns the options of the table that can change after its creation."""
    info = table._core.info
    return {key: info[key] for key in (*RowLimits._fields, "memory_budget")}


def initializer_of(table: Table) -> Initializer:
    return decode_initializer(table._core.info["initializer"])


def decode_initializer(numbers: Iterable[float]) -> Initializer:
    """Takes the numbers with which the servers describe an initializer."""
    kind, a, fan_in, fan_out, mean, low, high = numbers
    known = (
        Zeros(),
        Constant(a),
        Uniform(a),
        Normal(a),
        Xavier(int(fan_in), int(fan_out)),
        UniformRange(low, high),
        TruncatedNormal(mean, a, low, high),
    )
    return next(x for x in known if x.kind == kind)


def _is_lost(key: str, before: int, after: int | None) -> bool:
    """Returns whether `after` bounds a table less strictly than `before`."""
    if key == "admit_after":
        return before > (after or 1)
    # A restore with keep_rows puts the highest value in place of a limit.
    is_bound = 0 < before < (2**31 if key == "expire_after" else 2**63) - 1
    return is_bound and not 0 < (after or 0) <= before


def _changed_limits(table: Table, options: Mapping[str, Any]) -> dict[str, Any]:
    info = table._core.info
    named = {key: options[key] for key in RowLimits._fields if key in options}
    if budget := options.get("memory_budget"):
        named["memory_budget"] = budget
    return {k: x for k, x in checked_limits(**named).items() if x != info[k]}


def _alter(
    cluster: Cluster, table: Table, options: Mapping[str, Any], sharing: Sharing
) -> Table:
    """Alters the table if `options` name other limits, and returns it."""
    info = table._core.info
    changes = _changed_limits(table, options)
    budget = options.get("memory_budget")
    # A restarted worker must not undo an operator's change of the budget.
    is_altered = info["version"] > 1
    has_budget = "memory_budget" in changes
    if has_budget and (is_altered or sharing.user_of(table.name)):
        del changes["memory_budget"]
        cause = "has been altered" if is_altered else "has other users"
        warn(
            f"table {table.name} {cause}, so it keeps its memory budget. To "
            f"change it, run `paramo table alter {table.name} "
            f"--memory-budget {budget}`"
        )
    if not changes:
        return table
    init = options.get("init")
    scale = info["initializer"][1]
    drops = changes.keys() != {"memory_budget"}
    if drops:
        sharing.check(
            table.name,
            " and ".join(f"{key}={x}" for key, x in changes.items()),
            "give the module another name=, or change the limits for all "
            f"models with `paramo table alter {table.name}`",
        )
    if drops and isinstance(init, Normal) and scale > 2 * init.std:
        raise invalid(
            f"the rows that {table.name} drops would start again from its "
            f"Normal({scale:.3g}), but the module has a scale of "
            f"{init.std:.3g}",
            'pass "init" in table_options, with existing="adapt"',
        )
    altered = Link(cluster).native.alter_table(table.name, changes)
    text = ", ".join(f"{k} from {info[k]} to {x}" for k, x in changes.items())
    say(f"altered table {table.name}: {text}")
    return Table(cluster, altered)
