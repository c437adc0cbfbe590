"""Saves and loads the tensors of a model that no optimizer keeps current."""

from __future__ import annotations

import copy
import functools
import io
import zlib
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from paramo.errors import SchemaMismatch
from paramo.internal import Link
from paramo.model_state import assign
from paramo.torch import private
from paramo.torch.messages import OTHER_TABLE
from paramo.torch.model import non_finite
from paramo.torch.model.manifest import Entry
from paramo.torch.model.parts import Parts, fits, shape_of
from paramo.torch.model.store import VALUE, ModelStore
from paramo.torch.names import find_table


def encode(value: Any) -> bytes:
    """Serializes containers of tensors and numbers."""
    stream = io.BytesIO()
    torch.save(
        private.tree_map_only(np.generic, lambda x: x.item(), value), stream
    )
    return stream.getvalue()


def encode_weights(weights: Tensor | dict[str, Tensor]) -> bytes:
    """Like `encode`, with the note on non-finite tensors that a publish reads.

    The records "value/ENTRY" and "replica/model" have this form.
    """
    stream = io.BytesIO()
    torch.save(weights, stream)
    named = weights if isinstance(weights, dict) else {"": weights}
    non_finite.add_note(stream, named)
    return stream.getvalue()


def decode(data: Any) -> Any:
    """Reverses `encode`, with tensors on the CPU. It runs no code of `data`."""
    return torch.load(io.BytesIO(data), map_location="cpu", weights_only=True)


def copy_state(state: Any) -> Any:
    """Copies an argument of `encode` to the host, for another thread."""
    return private.tree_map_only(object, _copy_leaf, state)


def is_same_state(copied: Any, state: Any) -> bool:
    """Whether a result of `copy_state` still equals `state`."""
    (old, before), (new, now) = map(private.tree_flatten, (copied, state))
    return before == now and all(map(_is_same_leaf, old, new))


def encode_tensor(tensor: Tensor) -> bytes | None:
    """Returns None for a tensor that has no plain values of its own."""
    plain = _copy_tensor(tensor)
    return None if plain is None else encode_weights(plain)


def read(
    store: ModelStore, entries: Mapping[str, Entry], names: Iterable[str]
) -> dict[str, Tensor]:
    """Returns those of the named values that the cluster has."""
    return _read(store, entries, names)[0]


def _read(
    store: ModelStore, entries: Mapping[str, Entry], names: Iterable[str]
) -> tuple[dict[str, Tensor], set[str]]:
    """Also names the values whose records a publish cannot check."""
    cluster = store.cluster
    found = {}
    others = []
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
    found |= {name: decode(data) for name, data in stored.items()}
    return found, {k for k, x in stored.items() if not non_finite.has_note(x)}


def may_have_grown(tensor: Tensor, entry: Entry | None) -> bool:
    """Whether the stored buffer had the program's shape before it trained. A
    cache or an observer may have another one by now."""
    return bool(entry and entry.kind == "buffer" and fits(entry.shape, tensor))


def check_shape(
    name: str, tensor: Tensor, values: Tensor, entry: Entry | None
) -> None:
    """Raises SchemaMismatch if a resume cannot take the stored value."""
    if not (fits(values.shape, tensor) or may_have_grown(tensor, entry)):
        raise SchemaMismatch(
            f"{name} has shape {shape_of(tensor)}, but the cluster has "
            f"{list(values.shape)}",
            action="resume the model",
            hint=OTHER_TABLE,
        )


def put(tensor: Any, values: Tensor) -> None:
    """Gives the program's tensor a stored value, and that value's shape."""
    if nn.parameter.is_lazy(tensor):
        tensor.materialize(values.shape)
    if not fits(values.shape, tensor):
        tensor.data = values.to(tensor.device, tensor.dtype, copy=True)
    elif tensor.layout == torch.strided:
        assign(tensor, values.reshape(tensor.shape))
    else:
        tensor.detach().copy_(values)


class Copy(NamedTuple):
    """A tensor's values on the host, and its version when they were taken."""

    values: Tensor
    version: tuple[int, int]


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
        found, unchecked = _read(self._store, entries, wanted)
        for name, values in found.items():
            tensor = parts.tensors[name]
            check_shape(name, tensor, values, entries.get(name))
            if tensor.requires_grad and not nn.parameter.is_lazy(tensor):
                self._displaced[tensor] = tensor.detach().cpu().clone()
            put(tensor, values)
            if tensor.shape != values.shape:
                continue
            if name in unchecked and tensor.dtype == values.dtype:
                # The next thorough save writes the value again, with a note.
                self.mark_stored(name, b"", _version(tensor))
            else:
                self.mark_saved(name, tensor)

    def load_extra(self, parts: Parts) -> None:
        """Skips the states that this process has loaded or saved before."""
        wanted = parts.extra.modules.keys() - self._saved.keys()
        parts.extra.load(found := read(self._store, {}, wanted))
        for name, packed in found.items():
            self.mark_stored(name, encode_weights(packed), (0, 0))

    def undo_load(self, parameters: Iterable[Tensor]) -> None:
        for parameter in parameters:
            if parameter in self._displaced:
                assign(parameter, self._displaced.pop(parameter))

    def forget_loads(self) -> None:
        self._displaced.clear()

    def forget_saved(self, names: Iterable[str]) -> None:
        """Makes the next save write them, because a peer may have done so."""
        for name in names:
            self._saved.pop(name, None)

    def mark_saved(self, name: str, tensor: Tensor) -> None:
        if encoded := encode_tensor(tensor):
            self.mark_stored(name, encoded, _version(tensor))

    def mark_stored(
        self, name: str, data: bytes, version: tuple[int, int]
    ) -> None:
        self._saved[name] = zlib.crc32(data), version

    def copy(
        self, parts: Parts, skipped: Collection[Tensor], thorough: bool
    ) -> Iterator[tuple[str, Copy]]:
        """Yields the values that may differ from the cluster's.

        Without `thorough`, it misses writes to a parameter through `.data`.
        """
        for name, tensor in parts.dense():
            _, version = self._saved.get(name, (None, None))
            if tensor in skipped:
                self._saved.pop(name, None)
            elif (
                thorough
                or tensor not in parts.names
                or version != _version(tensor)
            ):
                if (plain := _copy_tensor(tensor)) is not None:
                    yield name, Copy(plain, _version(tensor))
        for name, packed in parts.extra.save().items():
            yield name, Copy(packed, (0, 0))

    def write(
        self, copies: Mapping[str, Copy], always: bool, **more: Any
    ) -> None:
        """Stores the changed ones, with the arguments of `ModelStore.write`."""
        if (changed := self.changed(copies.items())) or always:
            records = {VALUE + k: data for k, (data, _) in changed.items()}
            self._store.write(records, **more)
        for name, stored in changed.items():
            self.mark_stored(name, *stored)

    def changed(
        self, copies: Iterable[tuple[str, Copy]]
    ) -> dict[str, tuple[bytes, tuple[int, int]]]:
        """Returns those that do differ, encoded and with their versions."""
        changed = {}
        replaced = functools.cache(self._store.replaced_values)
        for name, (plain, version) in copies:
            checksum, _ = self._saved.get(name, (None, None))
            is_stored = zlib.crc32(data := encode_weights(plain)) == checksum
            # A peer may since have saved the value of an earlier step.
            if is_stored and name in replaced():
                is_stored = self._store.values([name]).get(name) == data
            if not is_stored:
                changed[name] = data, version
        return changed


def _copy_tensor(tensor: Tensor) -> Tensor | None:
    if nn.parameter.is_lazy(tensor) or tensor.is_meta:
        return None
    plain = tensor.detach()  # a view would save all its storage
    plain = plain.clone() if plain.is_cpu else plain.cpu()
    return plain if type(plain) is Tensor else None


def _copy_leaf(leaf: Any) -> Any:
    if not isinstance(leaf, Tensor):
        return copy.deepcopy(leaf)
    plain = _copy_tensor(leaf) if _is_plain(leaf) else None
    # Serializing a subclass, such as a table's weight, may send requests.
    return decode(encode(leaf)) if plain is None else plain


def _is_same_leaf(old: Any, new: Any) -> bool:
    if isinstance(old, Tensor) and isinstance(new, Tensor):
        is_dense = new.layout == torch.strided and not new.is_meta
        return _is_plain(new) and is_dense and old.equal(new.cpu())
    return type(old) is type(new) and np.array_equal(old, new)


def _is_plain(tensor: Tensor) -> bool:
    return type(tensor) in (Tensor, nn.Parameter)


def _version(tensor: Tensor) -> tuple[int, int]:
    return id(tensor), private.version(tensor)
