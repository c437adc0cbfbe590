"""Writes safetensors files piece by piece, which that package cannot do.

A file is the length of its header in 8 bytes, the header in JSON, and the
values of the tensors without gaps.
"""

from __future__ import annotations

import functools
import json
import math
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

PIECE_BYTES = 4 << 20
_ALIGNMENT = 8


class Entry(NamedTuple):
    """Describes one tensor.

    Attributes:
        dtype: as in the header, such as "BF16".
        pieces: yields buffers with the values, which take `size` bytes in all.
    """

    dtype: str
    shape: list[int]
    size: int
    pieces: Callable[[], Iterator[Any]]


class TensorFile(NamedTuple):
    entries: dict[str, Entry]
    metadata: dict[str, str]

    @property
    def size(self) -> int:
        """The bytes of all values."""
        return sum(x.size for x in self.entries.values())


def read(path: Path) -> TensorFile:
    """Reads only the header."""
    with path.open("rb") as file:
        header = json.loads(file.read(int.from_bytes(file.read(8), "little")))
        base = file.tell()
    metadata = header.pop("__metadata__", {})
    entries = {}
    for name, fields in header.items():
        start, end = fields["data_offsets"]
        pieces = functools.partial(_read, path, base + start, end - start)
        entries[name] = Entry(
            fields["dtype"], fields["shape"], end - start, pieces
        )
    return TensorFile(entries, metadata)


def write(
    path: Path, entries: Mapping[str, Entry], metadata: Mapping[str, str]
) -> None:
    """Puts the widest types first, so that a mapping of the file has every
    tensor aligned."""

    def width(name: str) -> float:
        return entries[name].size / max(math.prod(entries[name].shape), 1)

    names = sorted(entries, key=width, reverse=True)
    header: dict[str, Any] = {"__metadata__": dict(metadata)}
    start = 0
    for name in names:
        dtype, shape, size, _ = entries[name]
        offsets = [start, start + size]
        header[name] = {"dtype": dtype, "shape": shape, "data_offsets": offsets}
        start += size
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % _ALIGNMENT)
    with path.open("wb") as file:
        file.write(len(text).to_bytes(8, "little") + text)
        for name in names:
            file.writelines(entries[name].pieces())


def _read(path: Path, start: int, size: int) -> Iterator[bytes]:
    with path.open("rb") as file:
        file.seek(start)
        for done in range(0, size, PIECE_BYTES):
            yield file.read(min(PIECE_BYTES, size - done))
