"""Saves and loads the tensors of a model that no optimizer keeps current."""

from __future__ import annotations

import io
import zlib
from collections.abc import Collection, Iterable, Mapping
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from paramo.internal import Link
from paramo.model_state import assign
from paramo.torch import private
from paramo.torch.messages import warn
from paramo.torch.model.manifest import Entry
from paramo.torch.model.parts import Parts
from paramo.torch.model.store import ModelStore
from paramo.torch.names import find_table


def encode(value: Any) -> bytes:
    """Serializes containers of tensors and numbers."""
    stream = io.BytesIO()
    torch.save(
        private.tree_map_only(np.generic, lambda x: x.item(), value), stream
    )
    return stream.getvalue()


def decode(data: Any) -> Any:
    """Reverses `encode`, with tensors on the CPU. It runs no code of `data`."""
    return torch.load(io.BytesIO(data), map_location="cpu", weights_only=True)


def encode_tensor(tensor: Tensor) -> bytes | None:
    """Returns None for a tensor that has no plain values of its own."""
    if nn.parameter.is_lazy(tensor) or tensor.is_meta:
        return None
    plain = tensor.detach().cpu().clone()  # a view would save all its storage
    return encode(plain) if type(plain) is Tensor else None


def read(
    store: ModelStore, entries: Mapping[str, Entry], names: Iterable[str]
) -> dict[str, Tensor]:
    """Returns those of the named values that the cluster has."""
    cluster, found, others = store.cluster, {}, []
    for name in names:
        entry = entries.get(name)
        table = (
            find_table(cluster, entry.table) if entry and entry.table else None
        )
        if entry is None or table is None:
            others.append(name)
        elif entry.placement == "servers":
            values = Link(cluster).open_tensor(table.name).pull(codec="f32")[""]
            found[name] = torch.from_numpy(values)
            if not entry.shape:
                found[name] = found[name].reshape(())
        elif count := entry.shape[0]:
            keys = np.arange(count, dtype=np.uint64)
            found[name] = torch.from_numpy(table.pull(keys, codec="f32"))
    stored = store.values(others) if others else {}
    return found | {name: decode(data) for name, data in stored.items()}


def put(name: str, tensor: Any, values: Tensor) -> None:
    """Copies a stored value into the program's tensor, if it fits."""
    if nn.parameter.is_lazy(tensor):
        tensor.materialize(values.shape)
    if tensor.shape == values.shape or tensor.numel() == values.numel() == 1:
        if tensor.layout == torch.strided:
            assign(tensor, values.reshape(tensor.shape))
        else:
            tensor.detach().copy_(values)
    else:
        warn(
            f"{name} has shape {list(tensor.shape)}, but the cluster has "
            f"{list(values.shape)}, so it keeps the program's values"
        )


class Values:
    """Buffers, frozen parameters, and parameters outside all optimizers.

    Each is a record, unless it has a tensor from earlier training.
    """

    def __init__(self, store: ModelStore) -> None:
        self._store = store
        # The checksum of what the cluster has, and the tensor's version then.
        self._saved: dict[str, tuple[int, tuple[int, int]]] = {}
        # The program's values of parameters that another optimizer may reset.
        self._displaced: dict[Tensor, Tensor] = {}

    def load(
        self, parts: Parts, entries: Mapping[str, Entry], names: Iterable[str]
    ) -> None:
        """Skips the values that this process has loaded or saved before."""
        wanted = [name for name in names if name not in self._saved]
        for name, values in read(self._store, entries, wanted).items():
            tensor = parts.tensors[name]
            if tensor.requires_grad and not nn.parameter.is_lazy(tensor):
                self._displaced[tensor] = tensor.detach().cpu().clone()
            put(name, tensor, values)
            if tensor.shape == values.shape:
                self.mark_saved(name, tensor)

    def undo_load(self, parameters: Iterable[Tensor]) -> None:
        for parameter in parameters:
            if parameter in self._displaced:
                assign(parameter, self._displaced.pop(parameter))

    def forget_loads(self) -> None:
        self._displaced.clear()

    def mark_saved(self, name: str, tensor: Tensor, data: bytes = b"") -> None:
        """`data` is the encoded tensor, if the caller has it."""
        if encoded := data or encode_tensor(tensor):
            self._saved[name] = zlib.crc32(encoded), _version(tensor)

    def changed(
        self, parts: Parts, skipped: Collection[Tensor], thorough: bool
    ) -> dict[str, bytes]:
        """Returns the values that differ from the cluster's, encoded.

        Without `thorough`, it misses writes to a parameter through `.data`.
        """
        changed = {}
        for name, tensor in parts.dense():
            checksum, version = self._saved.get(name, (None, None))
            if tensor in skipped:
                self._saved.pop(name, None)
            elif (
                thorough
                or tensor not in parts.names
                or version != _version(tensor)
            ):
                data = encode_tensor(tensor)
                if data and zlib.crc32(data) != checksum:
                    changed[name] = data
        return changed


def _version(tensor: Tensor) -> tuple[int, int]:
    return id(tensor), private.version(tensor)
