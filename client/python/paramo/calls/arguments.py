"""Checks the numbers and choices that programs pass."""

from typing import Any

import numpy as np

from paramo.errors import InvalidArgument


def _milliseconds(seconds: float, name: str) -> int:
    if not isinstance(seconds, (int, float)) or not 0 < seconds <= 600:
        raise InvalidArgument(f"{name} is {seconds!r}",
                              hint=f"{name}=30, seconds from 0 to 600")
    return max(1, round(seconds * 1000))


def _count(value: Any, name: str, least: int = 1, below: int = 2**31) -> int:
    if not isinstance(value, (int, np.integer)) or not least <= value < below:
        raise InvalidArgument(f"{name} is {value!r}",
                              hint=f"{name} is an int from {least} on")
    return int(value)


def _choice(value: str, name: str, choices: dict[str, int]) -> int:
    if value not in choices:
        raise InvalidArgument(f"{name} is {value!r}",
                              hint=f"{name} is one of {', '.join(choices)}")
    return choices[value]
