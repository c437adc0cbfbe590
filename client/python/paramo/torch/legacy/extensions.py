"""Finds the loaded C++ extensions that take tensors from Python directly.

Such an extension reads a tensor's memory without an operator, so it cannot wait
for a deferred output. Release 0.3.0 did not defer the tables that a program
builds itself, so its programs may pass their outputs to one.
"""

from __future__ import annotations

import functools
import mmap
import os
import struct
from pathlib import Path

import torch

from paramo import _core

# An extension imports one of these to convert a Python object to a tensor.
# Registered operators need none of them.
_SYMBOLS = (
    b"type_casterIN2at6TensorE",  # pybind11
    b"THPVariableClass",  # THPVariable_Check
    b"5torch3jit8toIValue",
    b"torch_tensor_from_pyobject",  # the stable ABI
)

# ELF64: e_shoff and e_shnum of the file; sh_type, sh_offset, sh_size and
# sh_link of a section.
_FILE_HEADER = struct.Struct("=40xQ12xH")
_SECTION = struct.Struct("=4xI16xQQI20x")
_SHT_DYNSYM = 11


def find() -> str | None:
    """Returns the path of such an extension, if one is loaded.

    It reads files only after the process has loaded another library.
    """
    return _find_after(_core.count_library_loads())


@functools.lru_cache(maxsize=1)
def _find_after(_loads: int) -> str | None:
    own = os.path.join(os.path.realpath(torch.__path__[0]), "")
    with open("/proc/self/maps", errors="surrogateescape") as maps:
        # The fields are address, permissions, offset, device, inode and path.
        lines = [line.rstrip("\n").split(maxsplit=5) for line in maps]
    paths = {x[5] for x in lines if len(x) == 6 and "x" in x[1]}
    # A conda package has only links there, to libraries in another folder.
    paths -= {os.path.realpath(x) for x in Path(own).glob("lib/*")}
    return next(
        (x for x in sorted(paths) if not x.startswith(own) and _takes(x)), None
    )


@functools.cache
def _takes(path: str) -> bool:
    """Whether the library at `path` takes tensors from Python."""
    try:
        with (
            open(path, "rb") as file,
            mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as image,
        ):
            start, end = _symbol_names(image)
            return any(image.find(x, start, end) >= 0 for x in _SYMBOLS)
    except (OSError, ValueError, IndexError, struct.error):
        return False  # deleted, or not a library


def _symbol_names(image: mmap.mmap) -> tuple[int, int]:
    """Returns the byte range of the names of the dynamic symbols."""
    if image[:4] != b"\x7fELF":
        return 0, 0
    first, count = _FILE_HEADER.unpack_from(image)
    table = image[first : first + count * _SECTION.size]
    sections = list(_SECTION.iter_unpack(table))
    for kind, _, _, link in sections:
        if kind == _SHT_DYNSYM:
            _, start, size, _ = sections[link]
            return start, start + size
    return 0, 0
