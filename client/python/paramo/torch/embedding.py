"""Replacements for nn.Embedding and nn.EmbeddingBag."""

from __future__ import annotations

import functools
from collections.abc import Iterable
from typing import Any, cast

import numpy as np
import torch
from torch import Tensor, nn

from paramo.cluster import Cluster
from paramo.default_cluster import lazy_cluster
from paramo.rules import Initializer, Normal, Rule
from paramo.table import Table
from paramo.torch import private
from paramo.torch.batch.call import Pooling
from paramo.torch.batch.inputs import check_keys, make_call
from paramo.torch.messages import check_existing, invalid
from paramo.torch.names import digest, table_name
from paramo.torch.registry import registry
from paramo.torch.step import own_forward
from paramo.torch.step.dry_run import running
from paramo.torch.step.module import TableModule
from paramo.torch.step.reads import reads
from paramo.torch.table.initial.reset import admit_reset
from paramo.torch.table.rows import Rows
from paramo.torch.table.spec import TableSpec, Winner
from paramo.torch.tensor import jagged


def _refuse_row_options(are_set: bool) -> None:
    if are_set:
        raise invalid(
            "tables lack max_norm and scale_grad_by_freq",
            "keep torch.nn's module as a dense parameter",
        )


class _SingleTable(TableModule):
    num_embeddings: Any  # unlike in torch.nn, it may be None
    max_norm: float | None
    _output_dtype: torch.dtype | None = None  # by default, the weight's
    _defers = False  # the pull, until an output is used
    _had_values = False  # it was made from a weight in this process's memory

    def __init__(
        self,
        num_embeddings: int | None,
        embedding_dim: int,
        padding_idx: int | None = None,
        max_norm: float | None = None,
        norm_type: float = 2.0,
        scale_grad_by_freq: bool = False,
        sparse: bool = False,
        _weight: Tensor | None = None,
        _freeze: bool = False,
        device: Any = None,
        dtype: Any = None,
        *,
        cluster: Cluster | None = None,
        name: str | None = None,
        rule: Rule | None = None,
        init: Initializer | None = None,
        seed: int = 0,
        existing: str | None = None,
        snapshots: str | None = None,
        _converts: bool = False,
        **options: Any,
    ) -> None:
        winner = Winner(existing) if check_existing(existing) else None
        _refuse_row_options(max_norm is not None or scale_grad_by_freq)
        if _weight is not None and _weight.shape != (
            num_embeddings,
            embedding_dim,
        ):
            raise invalid(
                f"the weight has shape {_weight.shape}",
                "pass [num_embeddings, embedding_dim]",
            )
        super().__init__(cluster or lazy_cluster())
        if padding_idx is not None and padding_idx < 0 and num_embeddings:
            padding_idx += num_embeddings
        self.num_embeddings = num_embeddings
        self.embedding_dim = embedding_dim
        self.padding_idx = padding_idx
        self.norm_type = norm_type
        self.sparse = sparse
        self.max_norm = None
        self.scale_grad_by_freq = False
        # "resume" asks for the existing table, even that of another model.
        is_default = not name
        is_numbered = is_default and winner is not Winner.CLUSTER
        name = name or registry(self.cluster).unused_name("embedding")
        spec = TableSpec(
            table_name(name),
            embedding_dim,
            num_embeddings,
            _converts,
            is_numbered,
            is_derived=is_default,
        )
        options |= {"init": init or Normal(1), "seed": digest(f"{seed} {name}")}
        rows = self._rows = Rows(self.cluster, spec, rule, options, winner)
        rows.store = None if snapshots is None else str(snapshots)
        if padding_idx is not None:
            rows.local.padding = (
                padding_idx,
                torch.zeros(embedding_dim, dtype=torch.float32, device="cpu"),
            )
            rows.local.keep_only_padding()
        if _weight is not None and not _weight.is_meta:
            rows.local.staged = (
                torch.arange(len(_weight), device="cpu"),
                _weight.detach().cpu().float(),
            )
            rows.local.note_write(*rows.local.staged)
            self._had_values = True
        self.register_parameter("weight", rows.gradient.handle)
        self.requires_grad_(not _freeze)
        self.to(device=device, dtype=dtype)

    @classmethod
    def from_pretrained(
        cls, embeddings: Tensor, freeze: bool = True, *args: Any, **kwargs: Any
    ) -> Any:
        """Starts from `embeddings`, [n, dim], as the keys 0 to n - 1."""
        kwargs["_weight"] = embeddings
        module = cls(len(embeddings), embeddings.shape[-1], *args, **kwargs)
        return module.requires_grad_(not freeze)

    def topk(
        self,
        queries: Tensor,
        k: int,
        metric: str = "dot",
        *,
        allow: Any = None,
        exclude: Any = None,
        approximate: bool = False,
        effort: int = 0,
    ) -> tuple[Tensor, Tensor]:
        """Ranks the stored rows on the servers, as `Table.topk` does.

        Args:
            queries: [q, dim] or [dim].
            metric: "dot" or "cosine".
            allow, exclude: [n] ids that are the only candidates, or are none.
                `exclude` may also have one such list for each query.
            approximate, effort: as for `Replicas.topk`, if the module is
                attached to a version. A cluster always searches exactly.

        Returns:
            Scores and keys in the order of `torch.topk`, each [q, k] or [k].
            A query with too few candidates is padded with -inf and the id -1.

        Raises:
            InvalidArgument: no optimizer has created the table yet.
        """
        search = (
            functools.partial(
                self._served.topk, effort=effort if approximate else None
            )
            if self._served
            else self._stored_table().topk
        )
        keys, scores = search(
            queries.detach().cpu().float().numpy(),
            k,
            metric,
            allow=_unsigned(allow),
            exclude=_unsigned(exclude),
        )
        return (
            torch.from_numpy(scores).to(queries.device),
            torch.from_numpy(keys.view("int64")).to(queries.device),
        )

    def _stored_table(self) -> Table:
        rows = self._rows
        self._settle()
        rows.check_current(is_lookup=True)
        table = rows.source()
        if table.name != rows.name or rows.local.staged is not None:
            raise invalid(
                f"the rows of {rows.name} are not on the servers yet",
                "call distribute or attach, or take a step, first",
            )
        return table

    def reset_parameters(self) -> None:
        """Gives all rows new values from `init`, or else standard normal ones.

        The table may have any size. As in PyTorch, the moments stay, and the
        row of `padding_idx` becomes zero. All workers must call it together.

        Raises:
            FailedPrecondition: another model uses the table, or a worker has
                not made the call.
        """
        rows = self._rows
        init = rows.target.given_init
        is_plain = self._had_values and rows.gradient.handle.source.fits()
        if init or not is_plain or rows.checks.has_outside_keys:
            rows.reset(init or Normal(1), zeroes_padding=True)
        elif admit_reset(rows):  # PyTorch's generator draws the values
            super().reset_parameters()  # type: ignore[misc]

    def __getstate__(self) -> Any:
        raise invalid("a table cannot be pickled", "save the state_dict")

    def __setattr__(self, name: str, value: Any) -> None:
        if name in ("max_norm", "scale_grad_by_freq"):
            _refuse_row_options(bool(value))
        if name == "weight" and value is not self._rows.gradient.handle:
            raise _replaced()
        super().__setattr__(name, value)

    def extra_repr(self) -> str:
        return (
            f"{self.num_embeddings}, {self.embedding_dim}, "
            f"name={self._rows.name!r}"
        )

    def _begin_call(self, ids: Tensor) -> Rows:
        """Returns its table, or raises if `ids` cannot be looked up now."""
        check_keys(rows := self._rows, ids)
        if self._parameters.get("weight") is not rows.gradient.handle:
            raise _replaced()  # by functional_call, for example
        predicts = not (self.training and torch.is_grad_enabled())
        if (
            predicts
            and not running.recorder
            and (check := getattr(rows.owner(), "before_prediction", None))
        ):
            check(rows)
        return rows

    def _embed(self, ids: Tensor, padding_idx: int | None) -> Tensor:
        if self._served:
            return cast(Tensor, self._served.embed(ids))
        self._begin_call(ids)
        pooling = None, padding_idx, False
        if ids.is_nested:
            return jagged.embed(ids, functools.partial(self._look_up, pooling))
        return self._look_up(pooling, ids)

    def _look_up(
        self,
        pooling: Pooling,
        ids: Tensor,
        offsets: Tensor | None = None,
        weights: Tensor | None = None,
    ) -> Tensor:
        rows = self._rows
        dtype = self._output_dtype or rows.gradient.handle.dtype
        if recorder := running.recorder:
            return recorder.look_up(rows, pooling, dtype, ids, offsets, weights)
        call = make_call(rows, pooling, dtype, ids, offsets, weights)
        shared = reads(self.cluster)
        if self._defers and private.IS_TESTED:
            return shared.defer(call, weights)
        return shared.look_up(call, weights)


def _unsigned(ids: Any) -> Any:
    """Hashed ids may be negative, unlike the keys of a `Table`."""
    if isinstance(ids, list | tuple | set | frozenset):
        return [x % 2**64 if isinstance(x, int) else _unsigned(x) for x in ids]
    if isinstance(ids, Tensor):
        ids = ids.numpy(force=True)
    is_signed = isinstance(ids, np.ndarray) and ids.dtype.kind == "i"
    return ids.astype(np.uint64) if is_signed else ids


def _replaced() -> Exception:
    return invalid(
        "a table's weight cannot be replaced, tied or pruned with a mask",
        "change it in place under no_grad, as with weight.copy_(values) or "
        "weight.mul_(mask); use load_state_dict; or keep torch.nn's module",
    )


class Embedding(_SingleTable, nn.Embedding):
    """`nn.Embedding` in a cluster. Any int64 is a key.

    Initial rows are standard normal, whatever `torch.manual_seed` is. Without
    `num_embeddings`, `weight` is a placeholder of shape [1, 1] that carries
    `requires_grad` and `grad`. That `grad` has one row per key used since
    `zero_grad`, as does one with keys beyond `num_embeddings`. It can be
    scaled, clamped, cloned and assigned.

    `state_dict` holds PyTorch's `weight` if all keys are below
    `num_embeddings`, and otherwise `keys` and `values`. After a write to those
    rows, the module is refused until it loads a state. Saving or copying the
    state of a table above 1 GiB raises an error. With `snapshots`, this state
    and the optimizer's instead refer to a snapshot, which all workers must load
    together. `copy.deepcopy` copies the stored rows into the process.

    The optimizer that holds `parameters()` drives the step, and must have been
    passed to `distribute`. With `rule`, that can be any such optimizer, and its
    scheduler scales the rule's rate. Otherwise a backward pass that reaches the
    table raises InvalidArgument, unless the weight is frozen.

    Args:
        num_embeddings: sizes the weight in `state_dict`; may be None.
        cluster: by default, a connection to $PARAMO_ADDRESS, opened at its
            first use.
        name: of the table; by default numbered in order of construction, after
            the certificate's prefix. `distribute` replaces a default name that
            another model uses.
        rule: by default, that of the optimizer that holds `parameters()`.
        init, seed: initial rows depend on these and on the name. An existing
            table keeps its seed.
        existing: "resume" or "reset" a table that has rows. The default
            resumes with a warning.
        snapshots: a URL; `state_dict` then holds a snapshot reference.
        options: further arguments of `Cluster.table`, such as `storage`.

    Raises:
        InvalidArgument: `max_norm` or `scale_grad_by_freq` is set.
    """

    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def forward(self, input: Tensor) -> Tensor:
        """Returns [..., dim] for integer keys of any shape, or nested ones."""
        return self._embed(input, self.padding_idx)


class EmbeddingBag(_SingleTable, nn.EmbeddingBag):
    """`nn.EmbeddingBag` in a cluster, with the options of `Embedding`."""

    def __init__(
        self,
        num_embeddings: int | None,
        embedding_dim: int,
        max_norm: float | None = None,
        norm_type: float = 2.0,
        scale_grad_by_freq: bool = False,
        mode: str = "mean",
        sparse: bool = False,
        _weight: Tensor | None = None,
        include_last_offset: bool = False,
        padding_idx: int | None = None,
        device: Any = None,
        dtype: Any = None,
        **options: Any,
    ) -> None:
        if mode not in ("sum", "mean", "max"):
            raise invalid(f"mode is {mode!r}", 'use "sum", "mean" or "max"')
        super().__init__(
            num_embeddings,
            embedding_dim,
            padding_idx,
            max_norm,
            norm_type,
            scale_grad_by_freq,
            sparse,
            _weight,
            device=device,
            dtype=dtype,
            **options,
        )
        self.mode = mode
        self.include_last_offset = include_last_offset

    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def forward(
        self,
        input: Tensor,
        offsets: Tensor | None = None,
        per_sample_weights: Tensor | None = None,
    ) -> Tensor:
        """Returns [bags, dim] for keys [n] with offsets, or [bags, length].

        The length may be jagged.
        """
        if self._served:
            pooled = self._served.pool(input, offsets, per_sample_weights)
            return cast(Tensor, pooled)
        self._begin_call(input)
        if input.is_nested:
            input, offsets, per_sample_weights = jagged.bags(
                input, per_sample_weights, self.include_last_offset
            )
        pooling = self.mode, self.padding_idx, self.include_last_offset
        return self._look_up(pooling, input, offsets, per_sample_weights)


def to_table(
    module: Any, defer: bool = True, sharers: Iterable[Any] = (), **options: Any
) -> Rows:
    """Changes the objects themselves, so that references stay valid.

    Args:
        sharers: the model's later embeddings that have the same weight.
    """
    is_bag = isinstance(module, nn.EmbeddingBag)
    if is_bag:
        options.update(
            mode=module.mode, include_last_offset=module.include_last_offset
        )
    weight = module.weight
    is_in_state = private.has_aliases(weight)  # as in an earlier state dict
    table = (EmbeddingBag if is_bag else Embedding)(
        len(weight),
        weight.shape[1],
        padding_idx=module.padding_idx,
        _weight=weight,
        device=weight.device,
        dtype=weight.dtype,
        _converts=True,
        **options,
    )
    rows = table._rows
    if is_in_state:
        rows.checks.saved_rows.note_memory(weight)
    rows.take_over(weight)
    for each in module, *sharers:
        kind: Any = type(each)
        each.__class__ = _table_class(kind)
        vars(each).update(vars(table) | vars(each), _defers=defer)
        each._is_sharer = each is not module
    return rows


def set_deferring(model: nn.Module, weights: set[Tensor], defer: bool) -> None:
    """Applies `defer` to the tables that the program has built itself."""
    for module in model.modules():
        if not isinstance(module, _SingleTable):
            continue
        if module.weight in weights or module._rows.pusher.has_own_rule:
            module._defers = defer


@functools.cache
def _table_class(own: Any) -> Any:
    """Returns a class with a subclass's methods, whose `super()` is a table."""
    table = EmbeddingBag if issubclass(own, nn.EmbeddingBag) else Embedding
    if own in (nn.Embedding, nn.EmbeddingBag):
        return table
    members = {"__module__": own.__module__, "__qualname__": own.__qualname__}
    if own.forward not in (nn.Embedding.forward, nn.EmbeddingBag.forward):
        members["forward"] = own_forward.with_lookups(own.forward)
    return type(own)(own.__name__, (own, table), members)
