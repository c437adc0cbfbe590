"""Undoes a cast, quantization, pruning or fusing while a run saves.

These exports replace modules, tensors or a tensor's memory, and do not write to
that memory. References from the last step therefore keep the trained model,
without a copy. Only fusing in place needs the copies of `Originals`.
"""

from __future__ import annotations

import contextlib
import operator
from collections.abc import Callable, Iterator, Mapping
from itertools import chain, compress, count, product
from typing import Any

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from paramo.torch import private
from paramo.torch.model.bound import BoundModel
from paramo.torch.run.originals import Originals
from paramo.torch.run.save_facts import Export
from paramo.torch.tensor import samples, sharded

Members = dict[Any, Any]  # a module's parameters, buffers or children

_VALUES = operator.methodcaller("values")


class Exports:
    """Refers to the module's parts as they were at the start or the last step.

    A step makes any export a part of training. Until then, the memory of the
    replaced parts stays allocated.
    """

    def __init__(self, model: BoundModel | None, optimizer: Optimizer) -> None:
        self._model = model
        self._optimizer = optimizer
        self._has_stepped = False
        self._dicts: list[Members] = []
        self._copies: list[Members] = []  # of `_dicts`
        self._members: list[Any] = []  # the values of `_copies`
        self._places: list[tuple[Members, Any]] = []  # of `_members`
        self._trained: dict[Tensor, Tensor] = {}  # each tensor's memory
        self._address: Callable[[Tensor], int] = _address
        self._addresses: list[int] | None = None  # None makes a step record
        self._moving: set[Tensor] = set()  # the last step found new memory
        self._assigned: set[Tensor] = set()  # a load has replaced them
        self._frozen: dict[Tensor, Tensor] = {}  # samples of the values
        self._verdicts: dict[
            tuple[Tensor, bool], bool
        ] = {}  # of `_is_exported`
        self._undone: Export | None = None
        self._originals = Originals()
        # The servers keep the last step of the dense layers that they train.
        self._is_only_copy = model is not None and model.dense != "servers"

    def begin(self) -> None:
        self._record()
        self._originals.take(self._trained)
        self._addresses = None

    def before_step(self) -> None:
        self._originals.before_step()

    def accept_writes(self) -> None:
        """Takes the present values as trained ones, such as those of a peer."""
        if self._undone is None and not self._has_removed_layers():
            if not any(map(_is_freed, self._trained.values())):
                self._originals.take(self._trained)

    def after_step(self) -> None:
        if not self._has_stepped:
            self._frozen = {}
        self._moving = set()
        if not (self._is_intact() or self._follow_buffers()):
            self._record()
        self._originals.take(self._trained)
        self._has_stepped = True

    @contextlib.contextmanager
    def undone(self) -> Iterator[Export]:
        """Gives the module its trained parts within the block."""
        if self._undone is not None or self._is_intact():
            yield self._undone or Export()
            return
        self._verdicts = {}
        export, unfused = self._describe()
        with self._restored(export), contextlib.ExitStack() as redo:
            for x in unfused:
                redo.enter_context(
                    self._originals.restored(x, self._trained[x])
                )
            yield export

    @contextlib.contextmanager
    def before_load(
        self, module: nn.Module, state: Mapping[str, Any], assigns: bool
    ) -> Iterator[None]:
        """Undoes an export for the block. An exported tensor then gets the
        loaded values as its trained ones, at their full precision.

        Args:
            state: the values for the module's own tensors, by their keys.
            assigns: the load replaces the tensors, which a save then undoes.
        """
        if self._has_stepped and not (self._undone or self._is_intact()):
            with self._restored(Export()):
                yield
        else:
            yield
        if self._has_stepped and not self._is_only_copy:
            self._keep_own_parameters()
        own = private.member_dicts(module)
        for held, copy in zip(self._dicts, self._copies, strict=True):
            keys = copy.keys() & held.keys() if _is_among(held, own) else set()
            for key in keys.intersection(state):
                self._follow_load(copy[key], held[key], state[key], assigns)

    def _follow_load(
        self, old: Any, now: Any, loaded: Any, assigns: bool
    ) -> None:
        if (trained := self._trained.get(old)) is None:
            return
        if self._frozen.pop(old, None) is not None:
            self._addresses = None
        fits = _has_values(loaded) and _form(loaded) == _form(trained)
        if type(old) is nn.Parameter:
            copy = None
            if fits and self._keeps_load(old):
                copy = loaded.detach().to("cpu", trained.dtype, copy=True)
            self._originals.note_load(old, copy)
        if fits and (assigns or not _shares_memory(now, trained)):
            self._trained[old] = loaded.detach().to(trained, copy=not assigns)
            self._moving.discard(old)
            self._assigned.update([old] * assigns)
            self._addresses = None

    def _keep_own_parameters(self) -> None:
        """After a load, the servers no longer have the values to keep."""
        for x in self._copies[-1].values():  # the optimizer's
            trained = self._trained.get(x)
            if trained is not None and x not in self._originals:
                self._originals.note_load(x, trained.to("cpu", copy=True))

    def _keeps_load(self, parameter: Tensor) -> bool:
        """A load before the first step is no reason to copy a large model."""
        has_copy = self._originals.copy_of(parameter) is not None
        return has_copy or (self._is_only_copy and self._has_stepped)

    def _is_intact(self) -> bool:
        """Is called in every step, so its loops run in C."""
        members = list(chain.from_iterable(map(_VALUES, self._dicts)))
        return (
            len(members) == len(self._members)
            and all(map(operator.is_, members, self._members))
            and list(map(self._address, self._trained)) == self._addresses
        )

    def _follow_buffers(self) -> bool:
        """Records the buffers that a forward pass has reassigned, at a fraction
        of the cost of `_record`. Returns False if more has changed."""
        members = list(chain.from_iterable(map(_VALUES, self._dicts)))
        addresses = list(map(self._address, self._trained))
        if len(members) != len(self._members) or addresses != self._addresses:
            return False
        are_new = map(operator.is_not, members, self._members)
        for index in list(compress(count(), are_new)):
            old, now = self._members[index], members[index]
            if not (type(old) is type(now) is Tensor and _has_values(now)):
                return False
            copy, key = self._places[index]
            copy[key] = now
            self._trained.pop(old, None)
            self._trained[now] = now.data
        self._members = members
        self._addresses = list(map(self._address, self._trained))
        self._verdicts = {}
        return True

    def _record(self) -> None:
        modules = self._model.module.modules() if self._model else ()
        dicts = [x for module in modules for x in private.member_dicts(module)]
        held = (p for x in self._optimizer.param_groups for p in x["params"])
        self._dicts = [*dicts, dict(enumerate(held))]
        self._copies = [dict(x.items()) for x in self._dicts]
        self._members = [x for held in self._dicts for x in held.values()]
        self._places = [(copy, key) for copy in self._copies for key in copy]
        self._assigned = set()
        before = self._trained
        tensors = list(filter(_has_values, self._members))
        self._moving = {
            x
            for x in tensors
            if self._has_stepped and not _shares_memory(x, before.get(x, x))
        }
        self._trained = {x: x.data for x in tensors}
        has_shards = any(map(sharded.is_sharded, tensors))
        self._address = _address if has_shards else Tensor.data_ptr
        self._addresses = list(map(self._address, self._trained))
        self._verdicts = {}
        self._frozen = {
            x: self._frozen[x] if x in self._frozen else samples.take(x)
            for x in tensors
            if type(x) is nn.Parameter and not x.requires_grad
        }
        self._originals.watch(self._parameters() if self._is_only_copy else ())

    def _parameters(self) -> dict[Tensor, Tensor]:
        """Returns the memory of each plain parameter."""
        return {
            x: trained
            for x, trained in self._trained.items()
            if type(x) is nn.Parameter and not _is_freed(trained)
        }

    def _has_removed_layers(self) -> bool:
        modules = set(self._model.module.modules() if self._model else ())
        return any(
            isinstance(x, nn.Module) and x not in modules for x in self._members
        )

    def _describe(self) -> tuple[Export, list[Tensor]]:
        """Also returns the parameters that need their originals."""
        has_removed = self._has_removed_layers()
        names = self._model.parts.names if self._model else {}
        rewritten = [
            names.get(x, "a parameter")
            for x, trained in self._trained.items()
            if type(x) is nn.Parameter and x not in self._moving
            if x not in self._assigned
            if self._is_exported(x, x, has_removed)
            if _is_alike(x, trained) and not _derives(x, trained, True)
        ]
        originals = self._originals
        written = originals.written(self._parameters()) if has_removed else []
        unfused = [x for x in written if originals.copy_of(x) is not None]
        merged = [x for x in written if originals.copy_of(x) is None]
        merged += [
            x
            for x, sample in (self._frozen.items() if has_removed else ())
            if x in self._trained and not (x.requires_grad or x in originals)
            if not sample.equal(samples.take(self._trained[x]))
        ]
        export = Export(
            has_removed,
            tuple(names.get(x, "a parameter") for x in merged),
            tuple(rewritten),
            tuple(names.get(x, "a parameter") for x in unfused),
        )
        return export, unfused

    @contextlib.contextmanager
    def _restored(self, export: Export) -> Iterator[None]:
        with contextlib.ExitStack() as redo:
            for held, copy in zip(self._dicts, self._copies, strict=True):
                now = dict(held.items())
                trained = {
                    key: self._restore(old, now.get(key), export, redo)
                    for key, old in copy.items()
                }
                if list(trained) != list(now) or any(
                    x is not now[key] for key, x in trained.items()
                ):
                    redo.callback(_refill, held, now)
                    _refill(held, trained)
            self._undone = export
            redo.callback(setattr, self, "_undone", None)
            yield

    def _restore(
        self, old: Any, now: Any, export: Export, redo: contextlib.ExitStack
    ) -> Any:
        """Returns the member that takes the place of `now`."""
        if not isinstance(old, Tensor):  # a forward pass may fill a buffer
            return now if type(now) is Tensor else old
        trained = self._trained.get(old)
        # FSDP frees the whole parameters that it has gathered, and another
        # optimizer's start turns a parameter into a table.
        if trained is None or _is_freed(trained) or not _has_values(old):
            return old if now is None else now
        is_rebuilt = export.has_removed_layers or now is not old
        if not isinstance(old, nn.Parameter):
            if not self._is_exported(old, now, is_rebuilt):
                return now
        elif sharded.is_sharded(now) and not sharded.is_sharded(old):
            return now
        elif not self._is_exported(old, old, is_rebuilt):
            return old
        if self._needs_stand_in(old):
            is_parameter = isinstance(old, nn.Parameter)
            return (
                nn.Parameter(trained, old.requires_grad)
                if is_parameter
                else trained
            )
        redo.callback(setattr, old, "data", old.data)
        old.data = trained
        return old

    def _needs_stand_in(self, tensor: Tensor) -> bool:
        """A new type of `data` drops the hooks of DDP, which may have wrapped
        the module after a cast. `External` finds its tensors by their names."""
        is_external = (
            self._model is not None and self._model.dense == "external"
        )
        return sharded.is_sharded(tensor) or (
            is_external and not self._has_stepped
        )

    def _is_exported(self, old: Tensor, now: Any, is_rebuilt: bool) -> bool:
        """Returns whether `now` is an export of the trained values of `old`,
        and not the result of a write, a move or a forward pass.

        Args:
            is_rebuilt: the structure has changed, which explains any new memory
                of a parameter.
        """
        trained = self._trained[old]
        is_parameter = isinstance(old, nn.Parameter)
        if _shares_memory(now, trained):
            return False
        if not _has_values(now) or now.dtype != trained.dtype:
            return True
        if sharded.is_sharded(now) or not _is_alike(now, trained):
            return is_parameter and now.shape != trained.shape
        is_new = is_parameter and old not in self._moving
        if (old, is_rebuilt) not in self._verdicts:
            differs = not now.detach().to(trained).equal(trained)
            self._verdicts[old, is_rebuilt] = differs and (
                (is_rebuilt and is_new) or _derives(now, trained, is_new)
            )
        return self._verdicts[old, is_rebuilt]


def _derives(now: Tensor, trained: Tensor, may_be_pruned: bool) -> bool:
    """Returns whether the values are the trained ones, rounded or pruned."""
    if not trained.is_floating_point():
        return False
    values = now.detach().to(trained)
    is_pruned = (values == 0) & may_be_pruned
    types = dict.fromkeys((now.dtype, torch.float16, torch.bfloat16))
    casts = (
        trained.to(first).to(second).to(trained)
        for first, second in product(types, repeat=2)
    )
    return any(bool((is_pruned | (values == x)).all()) for x in casts)


def _has_values(member: Any) -> bool:
    if sharded.is_sharded(member):
        return not member.is_meta
    if type(member) not in (Tensor, nn.Parameter):
        return False
    is_special = member.is_meta or member.is_quantized or member.is_nested
    return member.layout == torch.strided and not is_special


def _form(tensor: Tensor) -> object:
    return tensor.shape, sharded.is_sharded(tensor)


def _is_alike(now: Any, trained: Tensor) -> bool:
    return _has_values(now) and _form(now) == _form(trained)


def _shares_memory(now: Any, trained: Tensor) -> bool:
    return _is_alike(now, trained) and _address(now) == _address(trained)


def _address(tensor: Tensor) -> int:
    return private.local_shard(tensor).data_ptr()


def _is_freed(tensor: Tensor) -> bool:
    local = private.local_shard(tensor)
    return local.numel() > 0 and local.untyped_storage().nbytes() == 0


def _is_among(held: Members, dicts: list[Members]) -> bool:
    return any(held is x for x in dicts)


def _refill(held: Members, members: Members) -> None:
    if isinstance(held, dict):
        held.clear()
    for key, member in members.items():
        held[key] = member
