"""Follows all dense tensors of a run from step to step, at little cost."""

from __future__ import annotations

import operator
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import compress
from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer

from paramo.torch import private
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.parts import Parts
from paramo.torch.model.statistics import is_large
from paramo.torch.run.structure import Structure
from paramo.torch.run.tracked import Place, Tracked, address, has_values
from paramo.torch.table.rows import by_handle
from paramo.torch.tensor import foreach, samples, sharded

# A step copies at most this much, and only samples the larger parameters.
COPY_BYTES_MAX = 64 << 20

_TENSOR = operator.attrgetter("tensor")
_MEMORY = operator.attrgetter("memory")
_VERSION = operator.attrgetter("version")
_COPY = operator.attrgetter("copy")
_DTYPE = operator.attrgetter("dtype")
_PARAMETERS = operator.itemgetter("params")


class TrackedSet:
    """Lists the tensors of the stored model and of the optimizer, and keeps
    their copies and samples. The loops of a steady step run in C.

    Args:
        is_on_servers: the servers have the trained parameters, so only buffers
            are copied.
    """

    def __init__(
        self,
        model: BoundModel | None,
        optimizer: Optimizer,
        is_on_servers: bool,
    ) -> None:
        self._model = model
        self._optimizer = optimizer
        self._is_on_servers = is_on_servers
        self._source: tuple[Parts | None, int] | None = None  # of `_all`
        self._all: list[Tracked] = []
        self._by_tensor: dict[Tensor, Tracked] = {}  # the bound parameters
        self._by_place: dict[tuple[int, str], Tracked] = {}
        self._tables: dict[str, Tensor] = {}
        self._table_types: list[torch.dtype] = []
        self._parameters: list[Tracked] = []  # those with memory
        self._others: list[Tracked] = []
        self._copied: list[Tracked] = []
        self._sampled: list[Tracked] = []
        self._kept: list[Tracked] = []  # of `keep`
        self._address: Callable[[Tensor], int] = address

    def __iter__(self) -> Iterator[Tracked]:
        return iter(self._all)

    def find(self, parameter: Tensor) -> Tracked | None:
        return self._by_tensor.get(parameter)

    def at(self, held: Any, key: str) -> Tracked | None:
        """Also finds a parameter that pruning has given another key."""
        self.refresh()
        return self._by_place.get((id(held), key)) or self.find(held[key])

    def structure(self) -> Structure:
        self.refresh()
        weights = zip(self._tables.values(), self._table_types, strict=True)
        tables = dict(zip(self._tables, weights, strict=True))
        module = self._model.module if self._model else None
        return Structure(module, self._all, tables)

    def refresh(self) -> None:
        """Follows `add_param_group`, and the start of a further optimizer."""
        parts = self._model.parts if self._model else None
        groups = map(_PARAMETERS, self._optimizer.param_groups)
        if (source := (parts, sum(map(len, groups)))) != self._source:
            self._source = source
            earlier = set(self._all)
            self._list(parts)
            self._arrange()
            self._take([x for x in self._all if x not in earlier])

    def touched(self) -> list[Tracked]:
        """Returns those with another version or other memory."""
        parameters = self._parameters
        versions = private.versions(list(map(_TENSOR, parameters)))
        differ = map(operator.ne, versions, map(_VERSION, parameters))
        others = (x for x in self._others if x.memory is not None)
        return [
            *compress(parameters, differ),
            *self._moved(),
            *filter(Tracked.is_touched, others),
        ]

    def follow(
        self,
        usual: Collection[Tracked],
        is_thorough: bool,
        kept: Collection[Tracked],
    ) -> None:
        """Takes the state after a step as the trained one.

        Args:
            usual, is_thorough: a frozen parameter gets a new sample only if it
                is among `usual`, was touched, or if `is_thorough`.
            kept: these keep their earlier copies.
        """
        self.drop_kept()
        self.refresh()
        frozen = [x for x in self._sampled if not x.tensor.requires_grad]
        resting = {
            x
            for x in (() if is_thorough else frozen)
            if x not in usual and private.version(x.tensor) == x.version
        }
        moved = self._parameters if is_thorough else self._moved()
        has_new_form = False
        for own in (*moved, *self._others):
            form = _form(own.memory)
            own.follow()
            has_new_form |= form != _form(own.memory)
        if has_new_form or is_thorough:
            self._arrange()
        versions = private.versions(list(map(_TENSOR, self._parameters)))
        for own, version in zip(self._parameters, versions, strict=True):
            own.version = version
        self._table_types = list(map(_DTYPE, self._tables.values()))
        self._copy([x for x in self._copied if x not in kept])
        self._sample([x for x in self._sampled if x not in resting])

    def accept(self, tracked: Iterable[Tracked], is_shown: bool) -> None:
        """Takes new values as the trained ones, between two steps.

        Args:
            is_shown: they are those that a save reads. Otherwise they are in
                the trained memory, which the module may no longer use.
        """
        chosen = [x for x in tracked if x.memory is not None]
        for own in chosen:
            if is_shown and has_values(tensor := own.current()):
                own.memory = tensor.data
            own.version = private.version(own.tensor)
        self._take(chosen)

    def keep(self, own: Tracked) -> None:
        """Copies the tensor's trained memory, which a load will overwrite."""
        if own.copy is not None:
            self._copy([own])
        elif not sharded.is_sharded(own.memory):
            own.copy = _MEMORY(own).to("cpu", copy=True)
            self._kept.append(own)

    def drop_kept(self) -> None:
        while self._kept:
            self._kept.pop().copy = None

    def _list(self, parts: Parts | None) -> None:
        places: dict[Any, dict[str, Place]] = {}
        tensors = {}
        names = parts.names if parts else {}
        if parts:
            for name, place in parts.tensors.places.items():
                tensor = parts.tensors.parameters.get(name, parts.tensors[name])
                first = names.get(tensor, name)  # of a tied parameter
                tensors[first] = tensor
                places.setdefault(first, {})[name] = place
        for number, group in enumerate(self._optimizer.param_groups):
            for index, tensor in enumerate(group["params"]):
                if tensor not in names and id(tensor) not in by_handle:
                    tensors[name := f"@{number}.{index}"] = tensor
                    places[name] = {name: ({name: tensor}, name)}
        is_bound = not self._model or self._model.dense != "external"
        known = {x.name: x for x in self._all}
        self._all = [
            known[name]
            if name in known and known[name].tensor is tensor
            else Tracked(tensor, places[name], is_bound)
            for name, tensor in tensors.items()
        ]
        self._by_place = {
            (id(held), key): own
            for own in self._all
            for held, key in own.places.values()
        }
        tables = parts.tables if parts else {}
        self._tables = {k: x.gradient.handle for k, x in tables.items()}
        self._table_types = list(map(_DTYPE, self._tables.values()))

    def _arrange(self) -> None:
        """Chooses the tensors to copy, the smallest first."""
        self._by_tensor = {x.tensor: x for x in self._all if x.is_parameter}
        filled = [x for x in self._all if x.memory is not None]
        self._parameters = [x for x in filled if x.is_parameter]
        listed = set(self._parameters)
        self._others = [x for x in self._all if x not in listed]
        plain = [x for x in filled if not sharded.is_sharded(x.memory)]
        self._address = Tensor.data_ptr if plain == filled else address
        self._copied = []
        self._sampled = []
        size = 0
        for own in sorted(plain, key=lambda x: _MEMORY(x).nbytes):
            if not own.is_parameter:
                if not is_large(own.name, _MEMORY(own)):
                    self._copied.append(own)
            elif self._is_on_servers:
                self._sampled += [own] * (not own.tensor.requires_grad)
            else:
                size += _MEMORY(own).nbytes
                is_small = size <= COPY_BYTES_MAX
                (self._copied if is_small else self._sampled).append(own)
        copied = set(self._copied)
        sampled = set(self._sampled)
        for own in self._all:
            if own not in copied or _form(own.copy) != _form(own.memory):
                own.copy = None
            if own not in sampled:
                own.sample = None

    def _moved(self) -> list[Tracked]:
        parameters = self._parameters
        now = map(self._address, map(_TENSOR, parameters))
        before = map(self._address, map(_MEMORY, parameters))
        return list(compress(parameters, map(operator.ne, now, before)))

    def _take(self, tracked: Iterable[Tracked]) -> None:
        chosen = set(tracked)
        self._copy([x for x in self._copied if x in chosen])
        self._sample([x for x in self._sampled if x in chosen])

    def _copy(self, tracked: list[Tracked]) -> None:
        for own in [x for x in tracked if x.copy is None]:
            with torch.inference_mode(False):
                own.copy = torch.empty_like(_MEMORY(own))
        if tracked:
            foreach.copy([*map(_COPY, tracked)], [*map(_MEMORY, tracked)])

    def _sample(self, tracked: list[Tracked]) -> None:
        for own in tracked:
            own.sample = samples.take(_MEMORY(own))


def _form(tensor: Tensor | None) -> object:
    if tensor is None:
        return None
    return tensor.shape, tensor.dtype, tensor.device
