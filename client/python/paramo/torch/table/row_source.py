"""Runs the operators on a table's weight against the table's rows."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any, Protocol

import torch
from torch import Tensor

from paramo import rules
from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.torch import callers
from paramo.torch.messages import invalid, needs_distribute
from paramo.torch.table.checks import RowChecks
from paramo.torch.table.gradients.gradient import RowGradient
from paramo.torch.table.initial.distribution import drawn_by
from paramo.torch.table.role import Role
from paramo.torch.table.spec import TableSpec
from paramo.torch.table.weight import (
    TableSource,
    TableWeight,
)
from paramo.torch.table.weight_writes import Result
from paramo.torch.tensor import partial
from paramo.torch.tensor.sparse_rows import constant_like
from paramo.torch.tensor.virtual import (
    Virtual,
    aten,
    refuse_plain_optimizer,
    view_refuses_data,
    virtuals,
    written,
)


class Owner(Protocol):
    """Lists what a weight's operators need from `Rows`."""

    cluster: Cluster
    spec: TableSpec
    dim: int
    count: int | None
    checks: RowChecks
    gradient: RowGradient
    owner: Callable[[], Any]
    role: Role

    @property
    def name(self) -> str: ...

    def pull(self, keys: Tensor, for_write: bool = False) -> Tensor: ...

    def pull_shared(self, keys: Tensor) -> Tensor: ...

    def write(
        self, keys: Tensor, values: Tensor, result: Result | None = None
    ) -> None: ...

    def reset(self, init: rules.Initializer) -> None: ...


class TableRows(TableSource):
    """Reads and writes a table. A table without a size has the shape [1, 1].

    This object corresponds to a tensor's storage. When the weight's `data` is
    replaced, the views that remain keep the earlier rows, in a local copy.
    """

    def __init__(self, rows: Owner) -> None:
        self._rows = weakref.ref(rows)
        self.name = rows.spec.declared
        self.count = rows.count
        self.shape = (rows.count, rows.dim) if rows.count else (1, 1)
        self.is_exact = bool(rows.count)
        self._copy: Tensor | None = None

    @property
    def rows(self) -> Owner:
        rows = self._rows()
        if rows is None or rows.cluster.closed:
            raise invalid(
                f"the rows of {self.name} are in a cluster, and its "
                + ("connection is closed" if rows else "module is deleted"),
                "clone the weight, or take the state_dict, before that",
            )
        return rows

    def read(self, keys: Tensor, for_write: bool = False) -> Tensor:
        return self._read(keys, lambda: self.rows.pull(keys, for_write))

    def read_shared(self, keys: Tensor) -> Tensor:
        return self._read(keys, lambda: self.rows.pull_shared(keys))

    def _read(self, keys: Tensor, pull: Callable[[], Tensor]) -> Tensor:
        if self._copy is not None:
            return self._copy[keys]
        rows = self.rows
        if rows.checks.has_outside_keys and len(keys) == self.count:
            raise invalid(
                f"the weight of {self.name} omits the keys outside 0 to "
                f"{len(keys) - 1}",
                "use state_dict and load_state_dict",
            )
        Link(rows.cluster).settle()  # completes the steps in flight
        handle = rows.gradient.handle
        return pull().to(handle.device, handle.dtype)

    def write(self, keys: Tensor, rows: Tensor) -> None:
        if self._copy is None:
            self.rows.write(keys, rows.cpu().float())
        else:
            self._copy.data[keys] = rows

    def write_changes(
        self, func: Any, keys: Tensor, rows: Tensor, changed: Tensor
    ) -> None:
        if self._copy is not None:
            return super().write_changes(func, keys, rows, changed)
        values = rows[changed].cpu().float()
        self.rows.write(keys[changed.cpu()], values, Result(func, keys, rows))

    def rebind(self, tensor: Virtual, value: Tensor) -> None:
        if not isinstance(tensor, TableWeight):
            raise view_refuses_data()
        refuse_plain_optimizer()
        rows = self.rows
        new = TableRows(self.rows)
        is_view = isinstance(value, Virtual)
        source = getattr(value, "source", None)
        if isinstance(source, TableRows) and value.is_contiguous():
            if source is self:
                return
            if source._rows() is rows:
                new = source  # views of the earlier rows show the table again
        if not self.fits():
            raise self.too_large(self.shape[0])
        keys = torch.arange(self.shape[0], device="cpu")
        with torch.inference_mode(False), torch.no_grad():
            before = self.read(keys, for_write=True)
            after = before.clone().copy_(value)
            if value.dtype != tensor.dtype and value.is_floating_point():
                cast = before.to(tensor.dtype).to(value.dtype).to(after)
                if after.equal(cast):  # as `Module.to` leaves the rows alone
                    return tensor.move(value.dtype, value.device)
        self.write_changes("data", keys, after, (after != before).any(1))
        tensor.source = new
        new._copy = None
        self._copy = before
        rows.checks.watch_data(None if is_view else value)

    def stand_in(self, for_write: bool) -> Tensor:
        raise invalid(
            f"{self.name} has hashed keys, so its weight is a placeholder that "
            "does not reach the rows",
            "use init=, reset_parameters, state_dict, load_state_dict, or the "
            "embedding's output. Call distribute before "
            "DistributedDataParallel, with the module that it wraps",
        )

    def too_large(self, count: int) -> Exception:
        return invalid(
            f"this operation needs {count:,} rows of {self.name} at once, "
            "which exceed 1 GiB",
            "call the module or index its weight; rank rows with "
            "module.topk; set initial rows with init= or "
            'table_options={"init": ...}, and return to them with '
            "reset_parameters",
        )

    def shortcut(self, func: Any, args: Any, kwargs: Any) -> Any:
        if any(x.source is self for x in virtuals(written(func, args, kwargs))):
            refuse_plain_optimizer()
            if self._takes_write(func, args):
                return args[0]
        if (result := constant_like(func, args, kwargs)) is not NotImplemented:
            return result
        result = partial.new_tensor(func, args, kwargs)
        if result is not NotImplemented:
            return result
        if (
            not self.fits()
            and torch.is_grad_enabled()
            and not _has_sparse_gradient(func, args)
            and any(
                getattr(x, "source", None) is self and x.requires_grad
                for x in args
            )
        ):
            raise invalid(
                f"a gradient through the weight of {self.name} would exceed "
                "1 GiB",
                "call the module, use F.embedding(ids, weight, sparse=True), "
                "index with a list or tensor of ids, as in weight[[5]], or "
                "read weight.detach()",
            )
        if not (
            getattr(args[0], "source", None) is self
            and self.is_exact
            and args[0].is_matrix()
        ):
            return NotImplemented
        if func in partial.GATHERS:
            return partial.select(self, self.name, func, args, kwargs)
        return NotImplemented

    def _takes_write(self, func: Any, args: Any) -> bool:
        """Resets a table whose rows cannot be copied, and leaves out a write
        that a restart repeats. Returns False for any other write."""
        is_own = getattr(args[0], "source", None) is self
        if not (is_own and self.is_exact and self._copy is None):
            return False
        rows = self.rows
        drawn = drawn_by(func, args) if args[0].is_matrix() else None
        if rows.role.ignores_write(rows.name, is_reset=drawn is not None):
            return True
        if drawn is None or (self.fits() and not rows.checks.has_outside_keys):
            return False
        if callers.init_edits_its_draw():
            raise invalid(
                f"this function of nn.init needs all rows of {self.name} in "
                "the worker, but they exceed 1 GiB or have hashed keys",
                "pass an initializer such as paramo.TruncatedNormal as init= "
                'or in table_options={"init": ...}, and call reset_parameters',
            )
        rows.reset(drawn.initializer())
        return True

    def check_group(self, group: dict[str, Any]) -> None:
        """An optimizer around Paramo's, such as Lookahead, may write the
        weight, and shares its parameter group."""
        tables = self.rows.owner()
        if tables is None or tables.groups().get(self.rows) is not group:
            raise needs_distribute(
                f"another optimizer than that of distribute steps {self.name}"
            )


def _has_sparse_gradient(func: Any, args: Any) -> bool:
    """The last argument of `embedding` is `sparse`."""
    is_sparse = func is aten.embedding.default and len(args) == 5 and args[4]
    return bool(is_sparse and args[0].is_matrix())
