"""Keeps a test independent of the earlier tests in its process."""

import contextlib
import os
import sys
import zlib
from collections.abc import Iterator
from typing import Any


@contextlib.contextmanager
def isolated(name: str) -> Iterator[None]:
    """Seeds PyTorch from `name`. Afterwards, restores the environment and
    closes the default connection if the block has opened it."""
    seed_torch(name)
    environment = dict(os.environ)
    had_connection = _filled_connection_cache() is not None
    try:
        yield
    finally:
        _restore_environment(environment)
        if not had_connection and (cache := _filled_connection_cache()):
            cache().close()
            cache.cache_clear()


def seed_torch(name: str) -> None:
    """Seeds the CPU's generator, but does not import PyTorch."""
    if torch := sys.modules.get("torch"):
        torch.default_generator.manual_seed(zlib.crc32(name.encode()))


def _filled_connection_cache() -> Any:
    """Some tests run on an earlier release, which may lack this function."""
    module = sys.modules.get("paramo.default_cluster")
    cache = getattr(module, "lazy_cluster", None)
    return cache if cache and cache.cache_info().currsize else None


def _restore_environment(saved: dict[str, str]) -> None:
    """Leaves unchanged variables alone, because other threads may read them."""
    for name in os.environ.keys() - saved.keys():
        del os.environ[name]
    os.environ.update(saved.items() - os.environ.items())
