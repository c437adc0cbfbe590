"""Applies each change to PyTorch once, whichever threads ask for it."""

import functools
import threading
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


def once(patch: Callable[..., T]) -> Callable[..., T]:
    """Works as `functools.cache`, which would let two threads both make the
    first call. Later calls take no lock."""
    lock = threading.RLock()
    cached = functools.cache(patch)

    @functools.cache
    @functools.wraps(patch)
    def apply(*args: object) -> T:
        with lock:
            return cached(*args)

    return apply
