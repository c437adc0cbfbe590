"""Repeats the order that a loader had in its first pass of an epoch."""

from __future__ import annotations

import base64
import itertools
import random
import zlib
from collections.abc import Iterable, Iterator
from typing import Any

import numpy as np
import torch

from paramo.torch.data.loader_pass import checksums, other_order_error
from paramo.torch.data.seek import Seek, has_indices, without
from paramo.torch.model.values import decode, encode

# The second batch shows which tensors are constant, and so identify nothing.
_CHECKED_BATCHES = 2

States = dict[str, Any]  # of random generators, by their names


class FirstPass:
    """Has the states of the random generators before that pass, and the
    checksums of its first batches."""

    def __init__(self, loader: Any, sampler: Any) -> None:
        found = {
            "torch": torch.default_generator,
            "loader": getattr(loader, "generator", None),
            "sampler": getattr(sampler, "generator", None),
        }
        self._generators = {
            name: x for name, x in found.items() if type(x) is torch.Generator
        }
        self._states = self._read_states()
        # A pass with persistent processes draws no seed before the sampler's.
        self._reuses_workers = getattr(loader, "_iterator", None) is not None
        self._checks: list[set[int]] = []

    def record(self, batches: Iterator[Any]) -> Iterator[Any]:
        for batch in batches:
            if len(self._checks) < _CHECKED_BATCHES:
                self._checks.append(checksums(batch))
            yield batch

    def save(self) -> str:
        """Returns what another process needs to repeat the pass. Call it after
        the first batch. It leaves out the generators that were not used."""
        now = self._read_states()
        used = {name: x for name, x in self._states.items() if x != now[name]}
        checks = [sorted(x) for x in self._checks]
        data = encode([used, self._reuses_workers, checks])
        return base64.b64encode(zlib.compress(data)).decode()

    def load(self, saved: str) -> None:
        data = zlib.decompress(base64.b64decode(saved))
        self._states, self._reuses_workers, checks = decode(data)
        self._checks = list(map(set, checks))

    def repeat(self, loader: Any, count: int) -> Seek:
        """Skips `count` batches of another pass.

        Raises:
            InvalidArgument: the loader begins with other batches.
        """
        if not (count and has_indices(loader)):
            batches = self._with_same_draws(loader)
            first = list(itertools.islice(batches, _CHECKED_BATCHES))
            self._verify(first)
            return Seek(itertools.chain(first, batches), count)
        skipped = range(1, count)
        if self._reuses_workers:
            batches = iter(without(loader, skipped, self._with_same_draws))
        else:
            batches = self._with_same_draws(without(loader, skipped))
        self._verify(list(itertools.islice(batches, 1)))
        return Seek(batches, 0)

    def _with_same_draws(self, items: Iterable[Any]) -> Iterator[Any]:
        """A sampler draws its order for the first item. The program's own
        random numbers then continue where they were."""
        shared = ("torch", "numpy", "python")
        current = {k: x for k, x in self._read_states().items() if k in shared}
        try:
            self._set_states(self._states)
            rest = iter(items)
            first = list(itertools.islice(rest, 1))
        finally:
            self._set_states(current)
        return itertools.chain(first, rest)

    def _verify(self, batches: list[Any]) -> None:
        """One equal tensor suffices, since others may be random transforms."""
        known = self._checks
        constant = known[0] & known[1] if len(known) > 1 else set()
        if (known and not batches) or any(
            checks - constant and checksums(batch).isdisjoint(checks - constant)
            for checks, batch in zip(known, batches, strict=False)
        ):
            raise other_order_error()

    def _read_states(self) -> States:
        """Returns plain values, which can be compared and saved."""
        legacy: Any = np.random.get_state()
        kind, keys, *rest = legacy
        states: States = {
            name: x.get_state().numpy().tobytes()
            for name, x in self._generators.items()
        }
        states["numpy"] = kind, keys.tolist(), *rest
        return states | {"python": random.getstate()}

    def _set_states(self, states: States) -> None:
        for name, state in states.items():
            if name == "numpy":
                np.random.set_state(state)
            elif name == "python":
                random.setstate(state)
            elif generator := self._generators.get(name):
                data = torch.frombuffer(bytearray(state), dtype=torch.uint8)
                generator.set_state(data)
