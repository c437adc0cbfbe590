"""Follows all dense tensors of a run from step to step, at little cost."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import compress
from operator import attrgetter, is_not, ne, or_
from typing import Any

from torch import Tensor
from torch.optim import Optimizer

from paramo.torch import private
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.statistics import is_large
from paramo.torch.run.structure import Structure
from paramo.torch.run.tracked import Place, Tracked, address, has_values
from paramo.torch.table.rows import by_handle
from paramo.torch.tensor import foreach, samples, sharded

# A step copies at most this much, and only samples the larger parameters.
COPY_BYTES_MAX = 64 << 20

_TENSOR = attrgetter("tensor")
_MEMORY = attrgetter("memory")


class TrackedSet:
    """Lists the tensors of the stored model and of the optimizer, and keeps
    their copies and samples. A steady step makes no call for each parameter.

    Attributes:
        is_on_servers: they have the trained parameters, which need no copies.
    """

    def __init__(self, model: BoundModel | None, optimizer: Optimizer) -> None:
        self.is_on_servers = model is None or model.dense == "servers"
        self._model = model
        self._optimizer = optimizer
        self._source: object = None  # of `_all`
        self._all: list[Tracked] = []
        self._tables: dict[str, Tensor] = {}  # their weights
        self._table_types: list[Any] = []
        self._arrange()

    def __iter__(self) -> Iterator[Tracked]:
        return iter(self._all)

    def find(self, parameter: Tensor) -> Tracked | None:
        return self._by_key.get(parameter)

    def at(self, held: Any, key: str) -> Tracked | None:
        """Also finds a parameter that pruning has given another key."""
        return self._by_key.get((id(held), key)) or self.find(held[key])

    def structure(self) -> Structure:
        self.refresh()
        filled = (x for x in self._all if x.memory is not None)
        if freed := [x for x in filled if not has_values(x.memory)]:
            for own in freed:
                own.memory = None
            self._arrange()
        module = self._model.module if self._model else None
        types = dict(zip(self._tables, self._table_types, strict=True))
        return Structure(module, self._all, self._tables, types)

    def refresh(self) -> None:
        """Follows `add_param_group`, and the start of a further optimizer."""
        sizes = [len(x["params"]) for x in self._optimizer.param_groups]
        source = self._model and self._model.parts, sizes
        if source != self._source:
            self._source = source
            earlier = set(self._all)
            self._list()
            self._arrange()
            self.record(set(self._all) - earlier)

    def touched(self) -> set[Tracked]:
        """Returns those with another version or other memory."""
        listed = self._parameters
        versions = private.versions(list(map(_TENSOR, listed)))
        pairs = zip(listed, versions, strict=True)
        found = {x for x, version in pairs if version != x.version}
        return {*found, *self._moved(), *filter(Tracked.is_touched, self._rest)}

    def follow(
        self, written: set[Tracked], kept: set[Tracked], is_thorough: bool
    ) -> None:
        """Takes the state after a step as the trained one.

        Args:
            written: the frozen parameters that need new samples.
            kept: these keep their earlier copies.
            is_thorough: renews all samples, and chooses the copies again.
        """
        self.refresh()
        for own in self._all if is_thorough else (*self._moved(), *self._rest):
            own.follow()
        if is_thorough:
            self._arrange()
        versions = private.versions(list(map(_TENSOR, self._parameters)))
        for own, version in zip(self._parameters, versions, strict=True):
            own.version = version
        self._table_types = [x.dtype for x in self._tables.values()]
        frozen = {x for x in self._sampled if not x.tensor.requires_grad}
        resting = set() if is_thorough else frozen - written
        self.record(set(self._all) - resting - kept)

    def record(self, chosen: set[Tracked]) -> None:
        """Copies or samples the memory of these tensors."""
        copied = chosen & self._copied
        if known := [x for x in copied if x.copy is not None]:
            foreach.copy([x.copy for x in known], [x.memory for x in known])
        for own in copied.difference(known):
            own.copy = own.converted(own.memory)
        for own in chosen - copied:
            own.copy = own.sample = None
        for own in chosen & self._sampled:
            own.sample = samples.take(own.memory)

    def _list(self) -> None:
        parts = self._model.parts if self._model else None
        names = parts.names if parts else {}
        found: dict[str, tuple[Tensor, dict[str, Place]]] = {}
        if parts:
            for name, place in parts.tensors.places.items():
                tensor = parts.tensors.parameters.get(name, parts.tensors[name])
                first = names.get(tensor, name)  # of a tied parameter
                found.setdefault(first, (tensor, {}))[1][name] = place
            tables = parts.tables.items()
            self._tables = {name: x.gradient.handle for name, x in tables}
            self._table_types = [x.dtype for x in self._tables.values()]
        for number, group in enumerate(self._optimizer.param_groups):
            for index, tensor in enumerate(group["params"]):
                if tensor not in names and id(tensor) not in by_handle:
                    name = f"@{number}.{index}"
                    found[name] = tensor, {name: ({name: tensor}, name)}
        is_bound = not self._model or self._model.dense != "external"
        known = {(x.name, id(x.tensor)): x for x in self._all}
        self._all = [
            known.get((name, id(tensor))) or Tracked(tensor, places, is_bound)
            for name, (tensor, places) in found.items()
        ]

    def _arrange(self) -> None:
        """Chooses the tensors to copy, the smallest first."""
        self._by_key: dict[object, Tracked] = {}
        for own in self._all:
            keys = [(id(held), key) for held, key in own.places.values()]
            self._by_key |= dict.fromkeys([*keys, own.tensor], own)
        filled = [x for x in self._all if x.memory is not None]
        plain = [x for x in filled if not sharded.is_sharded(x.memory)]
        self._address = Tensor.data_ptr if plain == filled else address
        self._parameters = [x for x in filled if x.is_parameter]
        places = [x.places[x.name] for x in self._parameters]
        # A scripted module has no real dicts.
        self._dicts = [x if isinstance(x, dict) else {} for x, _ in places]
        self._keys = [key for _, key in places]
        self._rest = set(self._all).difference(self._parameters)
        self._copied: set[Tracked] = set()
        self._sampled: set[Tracked] = set()
        room = -1 if self.is_on_servers else COPY_BYTES_MAX
        for own in sorted(plain, key=attrgetter("memory.nbytes")):
            if own.is_parameter:
                room -= own.memory.nbytes
                if not (self.is_on_servers and own.tensor.requires_grad):
                    (self._copied if room >= 0 else self._sampled).add(own)
            elif not is_large(own.name, own.memory):
                self._copied.add(own)

    def _moved(self) -> Iterator[Tracked]:
        """Yields the parameters that were replaced or have other memory."""
        tensors = list(map(_TENSOR, self._parameters))
        held = map(dict.get, self._dicts, self._keys, tensors)
        before = map(self._address, map(_MEMORY, self._parameters))
        moved = map(ne, map(self._address, tensors), before)
        replaced = map(is_not, held, tensors)
        return compress(self._parameters, map(or_, replaced, moved))
