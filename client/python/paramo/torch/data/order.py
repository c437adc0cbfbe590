"""A seeded permutation that is computed, not stored."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

Indices = NDArray[np.uint64]

# Positions in the order are stored, so these constants never change.
_ROUNDS = 8
_BITS_MIN = 8  # halves of fewer bits shuffle poorly
_GOLDEN = 0x9E3779B97F4A7C15
_MASK = (1 << 64) - 1


def _mix(x: Indices) -> Indices:
    """The finalizer of SplitMix64."""
    x = (x ^ (x >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    x = (x ^ (x >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return x ^ (x >> np.uint64(31))


class Order:
    """A Feistel network over the next power of two, walked until in range."""

    def __init__(self, count: int, seed: int, epoch: int) -> None:
        self._count = np.uint64(count)
        self._bits = max(_BITS_MIN, (count - 1).bit_length())
        base = int(_mix(np.array([seed & _MASK], np.uint64))[0])
        rounds = range(epoch * _ROUNDS, (epoch + 1) * _ROUNDS)
        keys = [(base + _GOLDEN * number) & _MASK for number in rounds]
        self._keys = _mix(np.array(keys, np.uint64))

    def examples(self, positions: Indices) -> Indices:
        """Returns the examples [n] at positions [n], which are below count."""
        values = self._encrypt(positions)
        while len(outside := np.flatnonzero(values >= self._count)):
            values[outside] = self._encrypt(values[outside])
        return values

    def _encrypt(self, values: Indices) -> Indices:
        low = self._bits // 2
        high = self._bits - low
        left = values >> np.uint64(low)
        right = values & np.uint64(2**low - 1)
        for key in self._keys:
            mixed = _mix(right + key) & np.uint64(2**high - 1)
            left, right, high, low = right, left ^ mixed, low, high
        result: Indices = left << np.uint64(low) | right
        return result
