"""Gives a process without Paramo the allocator settings of Paramo's client."""

import ctypes

# The options of glibc's mallopt, with the values of common/transport/tune.cc.
TRIM_THRESHOLD, TOP_PAD, MMAP_THRESHOLD = -1, -2, -3
SETTINGS = {
    TRIM_THRESHOLD: 512 << 20,
    TOP_PAD: 16 << 20,
    MMAP_THRESHOLD: 32 << 20,
}


def keep_freed_memory() -> None:
    """Spares PyTorch the page faults of its temporary tensors."""
    for option, value in SETTINGS.items():
        ctypes.CDLL(None).mallopt(option, value)
