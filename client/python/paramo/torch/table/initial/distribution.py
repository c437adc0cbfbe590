"""Follows the distribution of a tensor's values through in-place operators."""

from __future__ import annotations

import dataclasses
import math
import statistics
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor, nn

from paramo import rules
from paramo.torch.tensor.virtual import aten

# A normal distribution has no values beyond so many deviations in practice.
_SUPPORT_DEVIATIONS = 9
# Fewer than one normal value in a million lies beyond so many deviations.
_UNTRUNCATED_DEVIATIONS = 5
# `fmod_` at so many deviations folds fewer than 5% of the values back. That is
# a common substitute for the truncated normal distribution.
_FOLDED_DEVIATIONS = 2


@dataclasses.dataclass(frozen=True)
class Distribution:
    """Describes independent values in [low, high].

    They are uniform without `std`, and otherwise normal within those bounds.
    """

    low: float
    high: float
    mean: float = 0.0
    std: float | None = None

    @staticmethod
    def constant(value: float) -> Distribution:
        return Distribution(value, value)

    @staticmethod
    def normal(
        mean: float, std: float, low: float = -math.inf, high: float = math.inf
    ) -> Distribution:
        if std == 0:
            return Distribution.constant(mean)
        reach = _SUPPORT_DEVIATIONS * std
        low = max(low, min(mean, high) - reach)
        high = min(high, max(mean, low) + reach)
        return Distribution(low, high, mean, std)

    @property
    def is_constant(self) -> bool:
        return self.low == self.high

    def initializer(self) -> rules.Initializer:
        if self.is_constant:
            return rules.Constant(self.low)
        if self.std is None:
            if math.isclose(self.low, -self.high):
                return rules.Uniform(self.high)
            return rules.UniformRange(self.low, self.high)
        if self.mean == 0 and not self._is_truncated(self.std):
            return rules.Normal(self.std)
        return rules.TruncatedNormal(self.mean, self.std, self.low, self.high)

    def sample(self, count: int, dim: int) -> Tensor:
        """Returns float32 values, [count, dim], on the CPU."""
        values = torch.empty(count, dim, dtype=torch.float32, device="cpu")
        if self.std is None:
            return values.uniform_(self.low, self.high)
        if not self._is_truncated(self.std):
            return values.normal_(self.mean, self.std)
        bounds = self.low, self.high
        return nn.init.trunc_normal_(values, self.mean, self.std, *bounds)

    def after(self, func: Any, args: Any, kwargs: Any) -> Distribution | None:
        """Returns the result of an in-place operator on each value, or None if
        the servers have no such distribution."""
        if func not in _CHANGES or (numbers := _numbers(args[1:])) is None:
            return None
        return _CHANGES[func](self, *numbers, **kwargs)

    def scaled(self, factor: float, offset: float = 0.0) -> Distribution:
        """Returns the distribution of `factor * value + offset`."""
        low, high = sorted(factor * x + offset for x in (self.low, self.high))
        std = abs(factor) * self.std if self.std and factor else None
        return Distribution(low, high, factor * self.mean + offset, std)

    def clamped(
        self, low: float | None = None, high: float | None = None
    ) -> Distribution | None:
        """Follows only bounds that leave almost all values alone."""
        least, most = self.low, self.high
        if self.std is not None:
            reach = _UNTRUNCATED_DEVIATIONS * self.std
            least = max(least, self.mean - reach)
            most = min(most, self.mean + reach)
        rounding = 1e-6 * (most - least)
        is_above = low is None or low <= least + rounding
        is_below = high is None or high >= most - rounding
        return self if is_above and is_below else None

    def folded(self, divisor: float) -> Distribution | None:
        """Follows `fmod_`."""
        bound = abs(divisor)
        if self.mean or not self.std or bound < _FOLDED_DEVIATIONS * self.std:
            return None
        low, high = max(self.low, -bound), min(self.high, bound)
        return Distribution(low, high, 0.0, self.std)

    def inverse_erf(self) -> Distribution | None:
        """Follows `erfinv_`, which turns uniform values into normal ones."""
        if self.std is not None or not -1 <= self.low < self.high <= 1:
            return None
        normal = statistics.NormalDist(0, math.sqrt(0.5))
        low, high = (
            normal.inv_cdf(x) if 0 < x < 1 else math.copysign(math.inf, x - 0.5)
            for x in ((self.low + 1) / 2, (self.high + 1) / 2)
        )
        return Distribution.normal(0.0, normal.stdev, low, high)

    def _is_truncated(self, std: float) -> bool:
        nearest = min(self.mean - self.low, self.high - self.mean)
        return nearest < _UNTRUNCATED_DEVIATIONS * std


def drawn_by(func: Any, args: Any) -> Distribution | None:
    """Returns the result of an operator that replaces all values, if it is one
    whose result the servers have."""
    if func not in _DRAWS:
        return None
    numbers = _numbers(args[1:2] if func is aten.copy_.default else args[1:])
    return None if numbers is None else _DRAWS[func](*numbers)


def _numbers(args: Any) -> list[float | None] | None:
    """Returns None unless each argument is None or has a single value."""
    for x in args:
        if isinstance(x, Tensor) and (x.is_meta or x.numel() != 1):
            return None
    return [None if x is None else float(x) for x in args]


# The dispatcher leaves out the last arguments if they have their defaults.
_DRAWS: dict[Any, Callable[..., Distribution]] = {
    aten.normal_.default: lambda mean=0, std=1: Distribution.normal(mean, std),
    aten.uniform_.default: lambda low=0, high=1: Distribution(low, high),
    aten.zero_.default: lambda: Distribution.constant(0.0),
    aten.fill_.Scalar: Distribution.constant,
    aten.fill_.Tensor: Distribution.constant,
    aten.copy_.default: Distribution.constant,
}
_CHANGES: dict[Any, Callable[..., Distribution | None]] = {
    aten.mul_.Tensor: Distribution.scaled,
    aten.div_.Tensor: lambda x, divisor: x.scaled(1 / divisor),
    aten.add_.Tensor: lambda x, term, alpha=1: x.scaled(1, alpha * term),
    aten.sub_.Tensor: lambda x, term, alpha=1: x.scaled(1, -alpha * term),
    aten.clamp_.default: Distribution.clamped,
    aten.fmod_.Scalar: Distribution.folded,
    aten.erfinv_.default: Distribution.inverse_erf,
}
