"""Records in a save which tensors are not finite, so that a publish can refuse
them without PyTorch. See docs/formats/model_manifest.md."""

from __future__ import annotations

import cmath
import io
import json
from collections.abc import Mapping

import torch
from torch import Tensor

from paramo.torch import private

# The note is the comment of the zip archive that `torch.save` writes. Such an
# archive ends with the comment's length, in two bytes.
_NO_COMMENT = b"\0\0"
_COMMENT_BYTES_MAX = 65535


def add_note(archive: io.BytesIO, tensors: Mapping[str, Tensor]) -> None:
    """Appends the note on `tensors` to what `torch.save` has just written."""
    # An operator on a subclass may communicate with other processes.
    plain = {k: x for k, x in tensors.items() if type(x) is Tensor}
    found = [(k, fault) for k, x in plain.items() if (fault := _fault_of(x))]
    is_complete = len(plain) == len(tensors)
    while len(note := _format(found, is_complete)) > _COMMENT_BYTES_MAX:
        found.sort(key=lambda item: item[1] != "nan")
        del found[len(found) // 2 :]
        is_complete = False
    archive.seek(-len(_NO_COMMENT), io.SEEK_END)
    archive.write(len(note).to_bytes(len(_NO_COMMENT), "little") + note)


def has_note(save: bytes) -> bool:
    return not save.endswith(_NO_COMMENT)


def _format(found: list[tuple[str, str]], is_complete: bool) -> bytes:
    note = {"non_finite": dict(found), "complete": is_complete}
    return json.dumps(note).encode()


def _fault_of(tensor: Tensor) -> str | None:
    """Returns "nan", "infinity" or None, usually after one pass."""
    if tensor.is_meta or not (
        tensor.is_floating_point() or tensor.is_complex()
    ):
        return None
    values = private.values_of(tensor.detach())
    if values.layout != torch.strided:
        values = values.values()
    if values.dtype == torch.complex32:  # it has few operators
        values = values.to(torch.complex64)
    elif values.itemsize == 1:
        if not str(values.dtype).startswith("torch.float8"):
            return None  # formats of four bits have only finite values
        values = values.float()
    if cmath.isfinite(values.sum().item()):
        return None
    if values.isnan().any():
        return "nan"
    return "infinity" if values.isinf().any() else None  # or the sum overflowed
