"""Summarizes alternating trials as medians with their ranges."""

import statistics
from collections.abc import Mapping, Sequence


def summarize(values: Sequence[float], digits: int = 2) -> str:
    """Returns text such as "0.75 (0.70 to 0.81)"."""
    figures = statistics.median(values), min(values), max(values)
    return "{} ({} to {})".format(*(f"{x:.{digits}f}" for x in figures))


def summarize_ratios(runs: Mapping[str, Sequence[float]]) -> dict[str, str]:
    """Divides each trial by the first system's trial of the same round.

    A machine's speed drifts, so trials of different rounds are not comparable.
    """
    first, *others = runs
    return {
        f"{name} / {first}": summarize(
            [x / base for x, base in zip(runs[name], runs[first], strict=True)]
        )
        for name in others
    }
