"""Repeats the order that a loader had in its first pass of an epoch."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterable, Iterator
from typing import Any

import numpy as np
import torch

from paramo.torch.data.loader_pass import checksums
from paramo.torch.data.seek import Seek, has_indices, without
from paramo.torch.messages import invalid

# The second batch shows which tensors are constant, and so identify nothing.
_CHECKED_BATCHES = 2


class FirstPass:
    """Has the states of the random generators before that pass, and the
    checksums of its first batches."""

    def __init__(self, loader: Any, sampler: Any) -> None:
        self._global = _global_states()
        own = (getattr(x, "generator", None) for x in (loader, sampler))
        self._own = [
            (x, x.get_state()) for x in own if isinstance(x, torch.Generator)
        ]
        # A pass with persistent processes draws no seed before the sampler's.
        self._reuses_workers = getattr(loader, "_iterator", None) is not None
        self._checks: list[set[int]] = []

    def record(self, batches: Iterator[Any]) -> Iterator[Any]:
        for batch in batches:
            if len(self._checks) < _CHECKED_BATCHES:
                self._checks.append(checksums(batch))
            yield batch

    def repeat(self, loader: Any, count: int) -> Seek:
        """Skips `count` batches, at least one, of another pass.

        Raises:
            InvalidArgument: the loader begins with other batches.
        """
        if not has_indices(loader):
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
        current = _global_states()
        try:
            _set_global_states(*self._global)
            for generator, state in self._own:
                generator.set_state(state)
            rest = iter(items)
            first = list(itertools.islice(rest, 1))
        finally:
            _set_global_states(*current)
        return itertools.chain(first, rest)

    def _verify(self, batches: list[Any]) -> None:
        """One equal tensor suffices, since others may be random transforms."""
        known = self._checks
        constant = known[0] & known[1] if len(known) > 1 else set()
        if (known and not batches) or any(
            checks - constant and checksums(batch).isdisjoint(checks - constant)
            for checks, batch in zip(known, batches, strict=False)
        ):
            raise invalid(
                "the loader has other batches than in the loop that was left, "
                "so it cannot continue without skipping examples",
                "pass a new loader object, which starts at its beginning, or "
                "use a paramo.torch.Sampler",
            )


def _global_states() -> tuple[Any, Any, Any]:
    return torch.get_rng_state(), np.random.get_state(), random.getstate()


def _set_global_states(of_torch: Any, of_numpy: Any, of_python: Any) -> None:
    torch.set_rng_state(of_torch)
    np.random.set_state(of_numpy)
    random.setstate(of_python)
