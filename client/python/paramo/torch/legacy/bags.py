"""Several embedding tables that are pulled in one request."""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from paramo.cluster import Cluster
from paramo.futures import Future
from paramo.internal import Link
from paramo.rules import SGD, Initializer, Rule
from paramo.table import Ack, Table
from paramo.torch import callers
from paramo.torch.legacy import scaled
from paramo.torch.messages import invalid, warn
from paramo.torch.names import derived_name, digest, find_table, table_name
from paramo.torch.registry import registry
from paramo.torch.step import inputs, pooling
from paramo.torch.step.calls import Summed
from paramo.torch.step.lookup import Lookups
from paramo.torch.step.module import TableModule
from paramo.torch.step.output import add_gradients
from paramo.torch.step.reads import reads
from paramo.torch.table import gradient
from paramo.torch.table.pusher import push_part
from paramo.torch.table.rows import Rows
from paramo.torch.table.spec import TableSpec
from paramo.torch.tensor import jagged, transfer

Bags = Mapping[str, tuple[Any, ...]]
"""The arguments of `nn.EmbeddingBag.forward`, by feature."""


class _Feature(NamedTuple):
    keys: Tensor  # [u] distinct, in any order
    values: Tensor  # [u, dim], once they have arrived


@dataclass
class Pulled:
    """The requested rows of one batch; see `EmbeddingBags.fetch`."""

    bags: Bags
    planned: Lookups
    arrival: Future[bool]

    @property
    def lookups(self) -> dict[str, _Feature]:
        return {
            name: _Feature(self.planned.keys(i), self.planned.values(i))
            for i, name in enumerate(self.bags)
        }

    @cached_property
    def keys(self) -> dict[str, Tensor]:
        """The distinct keys of each feature, ascending."""
        return {
            name: lookup.keys.sort()[0].to(self.bags[name][0].device)
            for name, lookup in self.lookups.items()
        }

    @property
    def inverse(self) -> dict[str, Tensor]:
        """For each value of each feature, its position in `keys`."""
        return {
            name: torch.searchsorted(keys, _values(self.bags[name]).long())
            for name, keys in self.keys.items()
        }

    @cached_property
    def rows(self) -> Future[dict[str, Tensor]]:
        """The rows of `keys`, [u, dim] by feature."""
        rows: Future[dict[str, Tensor]] = Future()
        self.arrival.add_done_callback(
            lambda done: rows._settle(
                {
                    name: x.values[x.keys.argsort()].to(
                        self.bags[name][0].device
                    )
                    for name, x in self.lookups.items()
                },
                done.exception(),
            )
        )
        return rows


def _values(bag: tuple[Any, ...]) -> Tensor:
    ids: Tensor = bag[0]
    return ids.reshape(-1) if len(bag) > 1 and bag[1] is not None else ids


class EmbeddingBags(TableModule):
    """Pooled embeddings of several features, updated by the tables' own rule.

    While the connection has an open `DistributedOptimizer`, gradients
    accumulate until its `step`. Otherwise each backward pass pushes them, and
    the next `forward` or `flush` raises any error.

    It pulls all its tables at once, needs a cluster at construction, and loads
    the `state_dict` of a TorchRec collection's `embedding_bags`. Without
    `init`, rows start at zero. Until a `scaler`'s first `update`, a forward
    pass also sends the waiting pushes.

    While a `DistributedOptimizer` is open, the oldest one drives the step, and
    `parameters()` has one placeholder per table. Otherwise it is empty, so that
    checkpoints of a plain optimizer load, and freezing a parent module does not
    freeze the rows. The module then warns once if `parameters()` is called for
    anything but constructing an optimizer. Call `requires_grad_` on the module
    itself to freeze it, or to train it without the warning.

    Args:
        dims: the row width of each feature.
        rule, init, seed, options: as for `Cluster.table`.
        mode: "sum" or "mean".
        scaler: the loop's GradScaler, if no optimizer drives the step. A batch
            with a non-finite gradient is counted in `skipped` and not pushed.
            Pushes wait for its `update`, and are skipped if its step was.
        in_flight: the most pushes that may await a response.
        padding_idx, include_last_offset: as for `nn.EmbeddingBag`.
        snapshots: a URL; `state_dict` then holds snapshot references.
    """

    def __init__(
        self,
        cluster: Cluster,
        dims: Mapping[str, int],
        *,
        rule: Rule | None = None,
        init: Initializer | None = None,
        mode: str = "sum",
        seed: int = 0,
        scaler: Any = None,
        in_flight: int = 8,
        padding_idx: int | None = None,
        include_last_offset: bool = False,
        snapshots: str | None = None,
        **options: Any,
    ) -> None:
        super().__init__(cluster)
        if mode not in ("sum", "mean"):
            raise invalid(f"mode is {mode!r}", 'use "sum" or "mean"')
        self._check_zeros = init is None
        self._omitted = self._warned = False
        self.mode = mode
        self.scaler = scaler
        self.skipped = 0
        self.padding_idx = padding_idx
        self.include_last_offset = include_last_offset
        self._in_flight = in_flight
        self._pushes: deque[Future[Ack]] = deque()
        self._held: list[list[Any]] = []  # pushes that wait for the scaler
        self._awaits_scaler = (
            isinstance(scaler, torch.amp.GradScaler) and scaler.is_enabled()
        )
        self._scaler_updates = False
        if self._awaits_scaler:
            scaled.after_update(scaler, self._after_update)
            reads(cluster).drains.append(weakref.WeakMethod(self._drain))
        for name, dim in dims.items():
            found = find_table(cluster, derived_name(cluster, name))
            # 0.1.0 gave all tables of a module the same seed.
            keep = not seed or (
                found._core.info["seed"] == seed if found else name == min(dims)
            )
            spec = TableSpec(
                table_name(name),
                dim,
                pushes_in_backward=True,
                unscaled=scaler is not None,
                is_derived=True,
            )
            rows = self._rows[f"{name}."] = Rows(
                cluster,
                spec,
                rule or SGD(),
                {
                    **options,
                    "init": init,
                    "seed": seed if keep else digest(f"{seed} {name}"),
                },
            )
            rows.store = None if snapshots is None else str(snapshots)
            rows.open()
        registry(cluster).bags.add(self)
        self._attach()

    @property
    def tables(self) -> dict[str, Table]:
        """The table of each feature."""
        return {
            name[:-1]: rows.table or rows.create()
            for name, rows in self._rows.items()
        }

    def fetch(self, bags: Bags) -> Pulled:
        """Starts to pull a batch's rows; pass the result to `forward`."""
        if hasattr(bags, "length_per_key") and hasattr(bags, "to_dict"):
            end = None if self.include_last_offset else -1
            bags = {
                name: (x.values(), x.offsets()[:end], x.weights_or_none())
                for name, x in bags.to_dict().items()
            }
        bags = {
            name: (bag,) if isinstance(bag, Tensor) else bag
            for name, bag in bags.items()
        }
        bags = {
            name: jagged.bags(
                bag[0],
                bag[2] if len(bag) > 2 else None,
                self.include_last_offset,
            )
            if bag[0].is_nested
            else bag
            for name, bag in bags.items()
        }
        # The program may overwrite its ids before it calls `forward`.
        bags = {name: (bag[0].clone(), *bag[1:]) for name, bag in bags.items()}
        tables = {self._feature(name): bag[0] for name, bag in bags.items()}
        for rows, ids in tables.items():
            inputs.check_keys(rows, ids)
        arrays = inputs.host_integers(list(tables.values()))
        lookups = Lookups(
            self.cluster,
            [
                (rows, rows.source(), own)
                for rows, own in zip(tables, arrays, strict=True)
            ],
        )
        return Pulled(
            bags, lookups, Link(self.cluster).start_pull([lookups.part()])
        )

    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def forward(self, bags: Bags | Pulled) -> dict[str, Tensor]:
        """Returns float32 [bags, dim] by feature.

        `bags` is a KeyedJaggedTensor, or maps features to (values [n], offsets
        [bags]) with optional weights [n], or to values [bags, length], which
        may be jagged.
        """
        if self._served:
            return dict(
                self._served.pool_features(
                    bags.bags if isinstance(bags, Pulled) else bags
                )
            )
        if torch.is_grad_enabled():
            self._warn_of_omission()
        if not self._scaler_updates:  # a loop may only scale
            self._send_held()
        if not isinstance(bags, Pulled):
            self._await_pushes()
            bags = self.fetch(bags)
        # Each call has a push of its own.
        receive = partial(self._receive, bags.planned)
        how = self.mode, self.padding_idx, self.include_last_offset
        calls = [
            inputs.make_call(
                self._feature(name),
                how,
                torch.float32,
                receive,
                _values(bag),
                *bag[1:],
            )
            for name, bag in bags.bags.items()
        ]
        inputs.read_all(calls)
        if errors := [call.error for call in calls if call.error]:
            raise errors[0]
        bags.arrival.result()
        bags.planned.receive()
        if -1 in bags.planned.serve(calls):  # a table has been redirected
            return self.forward(bags.bags)  # type: ignore[no-any-return]
        values = [
            torch.empty((*x.shape, x.rows.dim), dtype=x.dtype, device=x.device)
            for x in calls
        ]
        pooling.fill(calls, values)
        graph = reads(self.cluster).graph
        return {
            name: graph.attach(
                calls[i], values[i], bag[2] if len(bag) > 2 else None
            )
            for i, (name, bag) in enumerate(bags.bags.items())
        }

    def flush(self) -> None:
        """Waits for all pushes and raises the first error."""
        self._send_held()
        self._await_pushes()

    def export(self, rows: Mapping[str, int]) -> nn.ModuleDict:
        """Returns `nn.EmbeddingBag`s with the keys 0 to rows[name] - 1."""
        self.flush()
        return nn.ModuleDict(
            {
                name: nn.EmbeddingBag.from_pretrained(
                    self._feature(name).pull(torch.arange(count)),
                    freeze=False,
                    mode=self.mode,
                    padding_idx=self.padding_idx,
                    include_last_offset=self.include_last_offset,
                )
                for name, count in rows.items()
            }
        )

    def requires_grad_(self, requires_grad: bool = True) -> EmbeddingBags:
        self._omitted = False
        for rows in self._rows.values():
            rows.gradient.handle.requires_grad_(requires_grad)
        return self

    def named_modules(self, *args: Any, **kwargs: Any) -> Iterator[Any]:
        self._note_omission()  # a parent's parameters() calls only this method
        yield from super().named_modules(*args, **kwargs)

    def named_parameters(self, *args: Any, **kwargs: Any) -> Iterator[Any]:
        self._note_omission()
        yield from super().named_parameters(*args, **kwargs)

    def extra_repr(self) -> str:
        return ", ".join(
            f"{name[:-1]}={rows.dim}" for name, rows in self._rows.items()
        )

    def _attach(self) -> None:
        """Hands the tables to the connection's oldest open optimizer.

        Without one the module has no parameters, so that checkpoints of plain
        optimizers from 0.1.0 keep loading.
        """
        for index, rows in enumerate(self._rows.values()):
            self._parameters.pop(f"rows{index}", None)
            # torch.distributed.checkpoint looks up each key as an attribute.
            vars(self)[f"rows{index}"] = rows.gradient.handle
        for pipeline in list(registry(self.cluster).pipelines)[:1]:
            for index, rows in enumerate(self._rows.values()):
                setattr(self, f"rows{index}", rows.gradient.handle)
                pipeline.tables.adopt(rows)

    def _note_omission(self) -> None:
        if not (self._parameters or self._omitted):
            self._omitted = callers.program_lists_parameters()

    def _warn_of_omission(self) -> None:
        if self._omitted and not self._warned:
            self._warned = True
            warn(
                "parameters() omitted the rows of EmbeddingBags, because no "
                "DistributedOptimizer was open, so freezing or clipping "
                "that list does not affect them. Create the optimizer first, "
                "or call this module's own requires_grad_(True or False) "
                "afterwards"
            )

    def _feature(self, name: str) -> Rows:
        if f"{name}." not in self._rows:
            raise invalid(
                f"there is no table {name!r} in this module",
                f"use one of {self.extra_repr()}",
            )
        return self._rows[f"{name}."]

    def _receive(self, pulled: Lookups, groups: list[Summed]) -> None:
        self._warn_of_omission()
        check = self._check_zeros
        self._check_zeros = False
        if check and _stay_zero(pulled, groups):
            warn(
                "rows start at zero and get no gradient there; pass "
                "init=paramo.Normal(1) for PyTorch's default"
            )
        if self.scaler is not None:
            scale = self.scaler.get_scale()
            for _, group in groups:
                group.values = group.values / scale
            if not gradient.all_finite([group.values for _, group in groups]):
                self.skipped += 1
                return
        parts = []
        for tables, group in groups:
            owned = [i for i, x in enumerate(tables) if x.owner() is not None]
            if owned:
                add_gradients(
                    [Summed([tables[i] for i in owned], group.select(owned))]
                )
            for i, rows in enumerate(tables):
                if i not in owned:
                    planned, grad = group.member(i, transfer.CPU)
                    table = rows.table or rows.create()
                    rows.write_check.check_step()
                    parts.append(push_part(table, planned.keys, grad, planned))
        if parts:
            self._held.append(parts)
        if not self._awaits_scaler:
            self._send_held()

    def _after_update(self, overflowed: bool) -> None:
        self._scaler_updates = True
        if overflowed:
            self.skipped += len(self._held)
            self._held.clear()
        self._send_held()

    def _send_held(self) -> None:
        held = self._held
        self._held = []
        for parts in held:
            while len(self._pushes) >= self._in_flight:
                self._pushes.popleft().result()
            self._pushes.append(Link(self.cluster).start_push(parts))

    def _await_pushes(self) -> None:
        while self._pushes:
            self._pushes.popleft().result()

    def _drain(self) -> None:
        """Sends what is held before another write, a job's clock or `close`."""
        if self._held:
            self.flush()

    def __deepcopy__(self, memo: dict[int, Any]) -> Any:
        other: Any = super().__deepcopy__(memo)
        other._awaits_scaler = False  # no loop updates the copy of the scaler
        return other


def _stay_zero(pulled: Lookups, groups: list[Summed]) -> bool:
    """Whether a table has read only zeros, and has a gradient of zeros."""
    read = {rows: i for i, (rows, _) in enumerate(pulled.tables)}
    for tables, group in groups:
        for index, rows in enumerate(tables):
            _, grad = group.member(index, group.values.device)
            if len(grad) and not (
                pulled.values(read[rows]).any() or grad.any()
            ):
                return True
    return False


def prefetch(
    loader: Iterable[Any],
    embeddings: EmbeddingBags,
    depth: int = 2,
    bags: Callable[[Any], Bags] = lambda batch: batch[0],
) -> Iterator[tuple[Any, Pulled]]:
    """Yields (batch, pulled), pulling up to `depth` batches ahead.

    The rows are up to `depth` steps old. `bags` extracts the module's input
    from a batch.
    """
    if isinstance(embeddings, torch.optim.Optimizer):
        raise invalid(
            "paramo.torch.prefetch takes an EmbeddingBags",
            "call optimizer.prefetch(loader)",
        )
    waiting: deque[tuple[Any, Pulled]] = deque()
    for batch in loader:
        waiting.append((batch, embeddings.fetch(bags(batch))))
        if len(waiting) > depth:
            yield waiting.popleft()
    yield from waiting
