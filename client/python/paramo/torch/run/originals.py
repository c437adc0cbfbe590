"""Keeps the values of parameters, which fusing in place would overwrite."""

from __future__ import annotations

import contextlib
import operator
from collections.abc import Iterable, Iterator, Mapping
from itertools import compress

from torch import Tensor

from paramo.torch import private
from paramo.torch.tensor import foreach, samples

# A step copies at most this much, and only samples the larger parameters.
COPY_BYTES_MAX = 64 << 20


class Originals:
    """Has a copy or a sample of each parameter, from the last step or load.

    Each method that takes `memory` reads a parameter's values from that map.
    """

    def __init__(self) -> None:
        self._copied: list[Tensor] = []
        self._sampled: list[Tensor] = []
        self._copies: dict[Tensor, Tensor] = {}
        self._samples: dict[Tensor, Tensor] = {}
        self._loads: dict[Tensor, Tensor | None] = {}  # None: of unknown values
        self._versions: list[int] = []
        self._usual: set[Tensor] = set()  # written before the last step

    def __contains__(self, parameter: Tensor) -> bool:
        return parameter in self._copies or parameter in self._loads

    def watch(self, parameters: Iterable[Tensor]) -> None:
        """Chooses the parameters of the next `take`, the smallest first."""
        self._copied = []
        self._sampled = []
        size = 0
        for parameter in sorted(parameters, key=lambda x: x.nbytes):
            size += parameter.nbytes
            if size <= COPY_BYTES_MAX:
                self._copied.append(parameter)
            elif parameter.requires_grad:
                self._sampled.append(parameter)
        self._copies = {}
        self._samples = {}
        self._versions = []

    def take(self, memory: Mapping[Tensor, Tensor]) -> None:
        values = [memory[x] for x in self._copied]
        if self._copies:
            foreach.copy(list(self._copies.values()), values)
        elif values:
            copies = foreach.clone(values)
            self._copies = dict(zip(self._copied, copies, strict=True))
        for parameter in self._sampled:
            self._samples[parameter] = samples.take(memory[parameter])
        self._loads = {}
        self._versions = private.versions(self._copied + self._sampled)

    def before_step(self) -> None:
        """Learns which writes follow every step, as a clamp does."""
        watched = self._copied + self._sampled
        differ = map(operator.ne, private.versions(watched), self._versions)
        self._usual = set(compress(watched, differ)) - self._loads.keys()

    def note_load(self, parameter: Tensor, values: Tensor | None) -> None:
        """Takes over `values`, which nothing else may refer to."""
        self._loads[parameter] = values

    def written(self, memory: Mapping[Tensor, Tensor]) -> list[Tensor]:
        """Returns the changed parameters, unless all changes are usual."""
        found = [x for x in memory if self._differs(x, memory[x])]
        is_usual = set(found) <= self._usual - self._loads.keys()
        return [] if is_usual else found

    def copy_of(self, parameter: Tensor) -> Tensor | None:
        return self._loads.get(parameter, self._copies.get(parameter))

    @contextlib.contextmanager
    def restored(self, parameter: Tensor, values: Tensor) -> Iterator[None]:
        """Writes the parameter's copy into `values` for the block."""
        copy = self.copy_of(parameter)
        assert copy is not None
        written = values.to("cpu", copy=True)
        values.copy_(copy)
        try:
            yield
        finally:
            values.copy_(written)

    def _differs(self, parameter: Tensor, values: Tensor) -> bool:
        before = self.copy_of(parameter)
        if parameter in self._samples and parameter not in self._loads:
            before = self._samples[parameter]
            values = samples.take(values)
        if before is None:
            return False
        return samples.exact_checksum(before) != samples.exact_checksum(values)
