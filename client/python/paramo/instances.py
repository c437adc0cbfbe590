"""Finds objects that nothing at hand refers to, such as a model's optimizer."""

from __future__ import annotations

import gc
from typing import TypeVar

T = TypeVar("T")


def instances_of(kind: type[T]) -> list[T]:
    """Returns the live instances of a Python class and of its subclasses."""
    kinds = [kind]
    for known in kinds:
        kinds.extend(type.__subclasses__(known))
    # An instance refers to its class. `gc.get_objects` would also hold the
    # tuples that other threads are building, which makes those threads fail.
    return [x for x in gc.get_referrers(*kinds) if issubclass(type(x), kind)]
