"""Maps a ModelState to the float32 vector of a federation.

    | floating-point tensors | integer statistics | exact bytes |
    `--- the first section --'`--------- the extension ---------'

The layout lists the first section in lines of `NAME 2x3`. The description is
JSON with the kinds, and with the tensors that float32 cannot hold. Their
initial values are in the last section, two bytes in each float. An integer
statistic is stored as its distance from that initial value.
"""

from __future__ import annotations

import fnmatch
import glob
import json
import sys
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from paramo.errors import InvalidArgument
from paramo.model_state import (
    Entry,
    ModelState,
    assign,
    difference,
    named_tensors,
    to_numpy,
)

Floats = NDArray[np.float32]
Arrays = dict[str, NDArray[Any]]

_PART_KINDS = {"parameter": 0, "statistic": 1, "variance": 2, "constant": 3}
# Keeps a count of batches within the range of secure aggregation.
_COUNTER_SCALE = 1024


class Packing:
    """Where a federation keeps each tensor.

    Attributes:
        floats, counters, exact: the entries of the three sections.
        entries: all tensors by name.
        slices: the places of `floats` and `counters` by name.
        size: the length of the first two sections.
        variances: the statistics that are never negative; only `of` sets it.
    """

    def __init__(self, layout: str, description: str) -> None:
        self.layout, self.description = layout, description
        details = json.loads(description or '{"kinds": {}, "exact": []}')
        self.floats = []
        for line in layout.split("\n")[:-1]:
            if not line.startswith("# "):  # paramo-worker's features
                name, _, extents = line.rpartition(" ")
                shape = tuple(int(n) for n in extents.split("x") if n)
                self.floats.append(Entry(name, shape, "float32", 4, details[
                    "kinds"].get(name, "parameter")))
        self.exact = [
            Entry(name, tuple(shape), dtype, np.dtype(dtype).itemsize,
                  details["kinds"][name])
            for name, shape, dtype in details["exact"]]
        self.counters = [entry for entry in self.exact
                         if entry.kind == "statistic" and not entry.floating]
        self.entries = {one.name: one for one in self.floats + self.exact}
        self.variances: set[str] = set()
        self.slices = {}
        self.size = 0
        for entry in self.floats + self.counters:
            self.slices[entry.name] = slice(self.size, self.size + entry.size)
            self.size += entry.size

    @classmethod
    def of(cls, model: Any, local: str | Iterable[str],
           kinds: Mapping[str, str] | None,
           private: bool) -> tuple[Packing, Floats]:
        """Returns the packing of an owner's model, and the initial vector."""
        state, variances = _classify(model, local, dict(kinds or {}), private)
        tensors = state.tensors()
        layout, chosen, exact = "", {}, {}
        for entry in sorted(state.entries):
            name, kind, tensor = entry.name, entry.kind, tensors[entry.name]
            real = "float" in entry.dtype
            if not real and kind == "parameter":
                raise InvalidArgument(
                    f"cannot train {name!r}, which has type {entry.dtype}")
            if not real and (private or entry.floating):
                kind = "constant"
            if real and kind == "constant":
                limit = np.float64(3.4e38)  # a float takes the array's type
                real = bool(np.all(np.abs(to_numpy(tensor)) < limit))
            if real:
                layout += f"{name} {'x'.join(map(str, entry.shape))}\n"
            if kind != "parameter":
                chosen[name] = kind
                if not real or entry.itemsize > 4:
                    exact[name] = to_numpy(tensor)
        packing = cls(layout, json.dumps({"kinds": chosen, "exact": [
            (name, one.shape, one.dtype.name) for name, one in exact.items()]}))
        packing.variances = variances
        data = b"".join(one.tobytes() for one in exact.values())
        words = np.frombuffer(data + bytes(len(data) % 2), np.uint16)
        return packing, np.concatenate([packing.read(state, exact), words],
                                       dtype=np.float32)

    def parts(self, size: int) -> list[tuple[int, int]]:
        """Returns the SDK's kinds and sizes for a vector of `size` values."""
        parts: list[tuple[int, int]] = []
        for entry in self.floats + self.counters:
            variance = (entry.kind == "statistic" and entry.floating
                        and entry.name in self.variances)
            kind = _PART_KINDS["variance" if variance else entry.kind]
            before = parts.pop()[1] if parts and parts[-1][0] == kind else 0
            parts.append((kind, before + entry.size))
        if size > self.size:
            parts.append((_PART_KINDS["constant"], size - self.size))
        return parts

    def read(self, state: ModelState, initial: Arrays) -> Floats:
        """Returns the first two sections, [size], for the model of `state`."""
        values = np.zeros(self.size, np.float32)
        floats = state.select(names=[entry.name for entry in self.floats])
        floats.read(values[:floats.size])
        names = [entry.name for entry in self.counters]
        for name, tensor in state.select(names=names).tensors().items():
            moved = np.subtract(to_numpy(tensor), initial[name], dtype=np.int64,
                                casting="unsafe")
            values[self.slices[name]] = moved.ravel() / _COUNTER_SCALE
        return values

    def initial(self, values: Floats) -> Arrays:
        """Returns the tensors of the last section."""
        data = values[self.size:].astype(np.uint16).view(np.uint8)
        arrays = {}
        for entry in self.exact:
            part, data = np.split(data, [entry.size * entry.itemsize])
            arrays[entry.name] = part.copy().view(entry.dtype).reshape(
                entry.shape)
        return arrays

    def unpack(self, values: Floats) -> Arrays:
        """Returns the tensors by name. The float32 ones are views."""
        arrays: Arrays = {
            name: values[place].reshape(self.entries[name].shape)
            for name, place in self.slices.items()}
        for name, exact in self.initial(values).items():
            if name in arrays and self.entries[name].floating:
                np.copyto(exact, arrays[name],
                          where=arrays[name] != exact.astype(np.float32))
            elif name in arrays:
                moved = np.rint(arrays[name] * _COUNTER_SCALE).astype(np.int64)
                exact[...] = exact.astype(np.int64) + moved
            arrays[name] = exact
        return arrays

    def refusal(self, entries: Iterable[Entry]) -> str:
        """Says how `entries` differ from the tensors; empty if they do not."""
        ours, theirs = ("".join(
            f"{entry.name}: {'float' if entry.floating else 'integer'}"
            f"{list(entry.shape)}\n" for entry in sorted(side)
            # A federation of 0.2.0 has no integers, and a model that was
            # converted to arrays may lack the count of batches.
            if entry.floating or (self.description and not _counts(entry.name)))
            for side in (entries, self.entries.values()))
        return difference(ours, theirs, "the federation")


class SiteModel:
    """Loads a federation's vectors into a model, and measures its changes."""

    def __init__(self, model: Any, local: str | Iterable[str]) -> None:
        self.state = ModelState(model, local=local)
        self.packing = Packing("", "")
        self._received = self._start = np.zeros(0, np.float32)
        self._initial: Arrays = {}
        self._constants: Arrays = {}
        self._warned: set[str] = set()

    def accept(self, layout: str, description: str) -> str:
        """Adopts the federation's packing, or returns why it does not fit."""
        try:
            packing = Packing(layout, description)
        except (ValueError, KeyError, TypeError):
            return f"the federation's layout {layout[:80]!r} lists no tensors"
        if refusal := packing.refusal(self.state.entries):
            return refusal + "; use the same model and the same `local`"
        self.packing = packing
        for entry in self.state.entries:
            if entry.name not in packing.entries:
                self._warn_once(entry.name, "is not shared, because the "
                                "federation was created without it")
        return ""

    def load(self, values: Floats) -> Arrays:
        """Assigns `values` to the model, and returns its tensors by name."""
        arrays = self.packing.unpack(values)
        self._constants = {}
        for name, tensor in self.state.select(names=arrays).tensors().items():
            assign(tensor, arrays[name])
            if name not in self.packing.slices:
                self._constants[name] = to_numpy(tensor).copy()
        self._received, self._initial = values, self.packing.initial(values)
        # Rounding to the model's types is not a change.
        self._start = self.packing.read(self.state, self._initial)
        return arrays

    def update(self) -> Floats:
        """Returns what has changed since `load`, in the shape of its vector."""
        now = self.packing.read(self.state, self._initial)
        update = np.zeros_like(self._received)
        if len(now) != len(self._start):  # nothing was loaded
            return update
        # A value that the model's type cannot hold may be infinite in both.
        np.subtract(now, self._start, out=update[:len(now)],
                    where=now != self._start)
        changed = []
        for name, place in self.packing.slices.items():
            kind = self.packing.entries[name].kind
            if kind == "statistic":  # lands on this site's value, not near it
                np.subtract(now[place], self._received[place],
                            out=update[place], where=update[place] != 0)
            elif kind == "constant" and update[place].any():
                changed.append(name)
        if not np.isfinite(update).all():
            self._name_non_finite(update)
        tensors = self.state.tensors()
        changed += [name for name, before in self._constants.items()
                    if to_numpy(tensors[name]).tobytes() != before.tobytes()]
        for name in changed:
            self._warn_once(
                name, "is a constant of the federation, so this site's changes "
                "to it are discarded; see `kinds` and `local` in create")
        return update

    def copy_local(self) -> Arrays:
        """Returns copies of the numeric tensors that `load` does not assign."""
        return {name: to_numpy(tensor).copy()
                for name, tensor in named_tensors(self.state.model).items()
                if name not in self.packing.entries and _writable(tensor)}

    def restore(self, arrays: Arrays) -> None:
        """Assigns the result of `copy_local` wherever the shape is the same."""
        for name, tensor in named_tensors(self.state.model).items():
            if name in arrays and np.shape(tensor) == arrays[name].shape:
                assign(tensor, arrays[name])

    def _name_non_finite(self, update: Floats) -> None:
        names = [repr(name) for name, place in self.packing.slices.items()
                 if self.packing.entries[name].kind != "constant"
                 and not np.isfinite(update[place]).all()]
        if names:
            warn("the update has a NaN or an infinity in "
                 + ", ".join(names[:3])
                 + (f" and {len(names) - 3} more" if names[3:] else ""))

    def _warn_once(self, name: str, text: str) -> None:
        if name not in self._warned and not _counts(name):
            self._warned.add(name)
            warn(f"{name!r} {text}")


def load_into(model: Any, packing: Packing, values: Floats) -> None:
    """Assigns a vector to a model, which may have further, local tensors."""
    tensors = named_tensors(model)
    state = ModelState({name: tensors[name] for name in packing.entries
                        if name in tensors})
    if refusal := packing.refusal(state.entries):
        raise InvalidArgument(refusal, action="federation request",
                              hint="pass the model that was given to create")
    arrays = packing.unpack(values)
    for name, tensor in state.select(names=arrays).tensors().items():
        assign(tensor, arrays[name])
    loaded = {id(tensor) for tensor in state.tensors().values()}
    for name, tensor in tensors.items():
        if name.endswith("running_var") and id(tensor) not in loaded:
            warn(f"{name!r} is local to the sites, so this model lacks the "
                 "statistics behind their metrics; share them, or estimate "
                 "them with torch.optim.swa_utils.update_bn")
            break


def warn(text: str) -> None:
    print("paramo:", text, file=sys.stderr)


def _classify(model: Any, local: str | Iterable[str], kinds: dict[str, str],
              private: bool) -> tuple[ModelState, set[str]]:
    """Returns the owner's state, and the names of its variances."""
    local = [local] if isinstance(local, str) else list(local)
    declared = [str(key) for key, kind in kinds.items() if kind == "variance"]
    kinds = {key: "statistic" if kind == "variance" else kind
             for key, kind in kinds.items()}
    state = ModelState(model, kinds, local=local)
    others = {id(buffer) for buffer in _other_buffers(state.model)}
    foreign = {name for name, tensor in state.tensors().items()
               if id(tensor) in others}
    names = [entry.name for entry in state.entries]
    variances = {name for name in set(names) - foreign
                 if name.rpartition(".")[2] == "running_var"}.union(
        *(fnmatch.filter(names, key) for key in declared))
    # A module that is frozen as a whole is a copy made for inference.
    frozen = "constant" if state.select("parameter").entries else "parameter"
    if private and frozen == "constant":
        # Nothing would correct the noise in a frozen layer's statistics.
        weights = {entry.name for entry in state.select("constant").entries}
        kinds = {glob.escape(entry.name): "constant"
                 for entry in state.select("statistic").entries
                 if entry.name.rpartition("running_")[0] + "weight" in weights
                 and "running_" in entry.name} | kinds
    if private:  # noise must not reach a buffer that may be a constant
        kinds = {glob.escape(name): "constant" for name in foreign
                 if "running_" in name} | kinds
    return ModelState(state.model, kinds, local=local, frozen=frozen,
                      buffers="constant" if private else "statistic"), variances


def _other_buffers(model: Any) -> Iterator[Any]:
    """Yields the buffers of all modules but PyTorch's normalization layers."""
    if hasattr(model, "named_buffers"):
        norm = sys.modules["torch"].nn.modules.batchnorm._NormBase
        for module in model.modules():
            # TorchScript keeps only the name of a module's class.
            scripted = str(getattr(module, "original_name", ""))
            if not (isinstance(module, norm)
                    or scripted.startswith(("BatchNorm", "InstanceNorm"))):
                yield from module.buffers(recurse=False)
    elif isinstance(model, Iterable) and not hasattr(model, "shape"):
        for part in model.values() if isinstance(model, Mapping) else model:
            if not isinstance(part, str):
                yield from _other_buffers(part)


def _counts(name: str) -> bool:
    return name.endswith("num_batches_tracked")


def _writable(tensor: Any) -> bool:
    if isinstance(tensor, np.ndarray):
        return tensor.flags.writeable
    return hasattr(tensor, "is_sparse") and not (
        tensor.is_sparse or tensor.is_quantized or tensor.is_meta)
