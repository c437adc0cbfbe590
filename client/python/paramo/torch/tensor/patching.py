"""Applies each change to PyTorch once, whichever threads ask for it."""

import functools
import sys
import threading
from collections.abc import Callable
from types import ModuleType
from typing import Any, TypeVar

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


def replace_everywhere(name: str, plain: Any, wrapper: Any) -> None:
    """Replaces a function in all modules that have imported that name."""
    for module in list(sys.modules.values()):
        if issubclass(type(module), ModuleType):
            # `vars` would run a module that is imported lazily.
            names = ModuleType.__getattribute__(module, "__dict__")
            if names.get(name) is plain:
                names[name] = wrapper
