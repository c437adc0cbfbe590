"""The one definition of a model's state for groups, gossip and federations."""

from __future__ import annotations

import copy
import fnmatch
import math
import sys
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from paramo.errors import InvalidArgument

KINDS = ("parameter", "statistic", "constant", "local")
_NORM_BUFFERS = ("running_mean", "running_var", "num_batches_tracked")


class Entry(NamedTuple):
    """One array or tensor of a model."""

    name: str
    shape: tuple[int, ...]
    dtype: str  # as NumPy and PyTorch name it, such as "bfloat16"
    itemsize: int
    kind: str

    @property
    def size(self) -> int:
        return math.prod(self.shape)

    @property
    def floating(self) -> bool:
        return "float" in self.dtype or "complex" in self.dtype


class ModelState:
    """Names, classifies, reads and writes the tensors of a model.

    Each tensor has one of these kinds:

    - "parameter": what training changes. The default for floating-point arrays
      and for a module's parameters that require a gradient.
    - "statistic": what the forward pass changes. The default for the buffers
      of normalization layers and for other finite floating-point buffers.
    - "constant": frozen parameters, other integer and bool tensors, and
      buffers with infinities, such as masks.
    - "local": not shared. The default for buffers that are not persistent.

    Args:
        model: a torch.nn.Module, a NumPy array, a tensor on any device, or a
            dict or iterable of these. Nested names are joined with dots. A
            tied tensor counts once, under its first name.
        kinds: overrides the defaults, as in {"*.table": "constant"}. A key is
            a glob of tensor or submodule names; later keys win.
        local: globs whose kind is "local".
        buffers: the kind of a finite floating-point buffer that is not a
            normalization layer's.
        frozen: the kind of a floating-point parameter without a gradient.

    Attributes:
        entries: all that is not local. Sequences keep their order; dicts and
            modules are sorted by name.
        local: the names of the other tensors.

    Raises:
        InvalidArgument: a glob matches nothing, or a shared item is not a
            writable, dense array of numbers.
    """

    def __init__(self, model: Any, kinds: Mapping[str, str] | None = None, *,
                 local: str | Iterable[str] = (),
                 buffers: str = "statistic",
                 frozen: str = "constant") -> None:
        if isinstance(model, Iterator):
            model = list(model)
        self.model = model
        found = list(_walk(model, ""))
        tensors = {name: tensor for name, tensor, _ in found}
        if len(tensors) != len(found):
            raise _invalid("two of the model's tensors have the same name")
        local = [local] if isinstance(local, str) else local
        chosen = _match(tensors, [*(kinds or {}).items(),
                                  *((glob, "local") for glob in local)])
        entries: dict[int, Entry] = {}
        self.local: list[str] = []
        for name, tensor, role in found:
            kind = chosen.get(id(tensor))
            if kind == "local" or (kind is None and role == "transient"):
                self.local.append(name)
            elif id(tensor) not in entries:
                entry = _describe(name, tensor)
                entries[id(tensor)] = entry._replace(kind=kind or _default_kind(
                    entry, tensor, role, buffers, frozen))
        self.entries = list(entries.values())

    def select(self, *kinds: str, floating: bool | None = None,
               names: Iterable[str] | None = None) -> ModelState:
        """Returns a view of the entries that pass all the given filters.

        With `names`, the view has their order.
        """
        entries = self.entries
        if names is not None:
            by_name = {entry.name: entry for entry in entries}
            entries = [by_name[name] for name in names if name in by_name]
        part = copy.copy(self)
        part.entries = [entry for entry in entries
                        if entry.kind in (kinds or KINDS)
                        and floating in (None, entry.floating)]
        return part

    @property
    def size(self) -> int:
        """The length of `read()`."""
        return sum(entry.size for entry in self.entries)

    @property
    def nbytes(self) -> int:
        """The length of `read_bytes()`."""
        return sum(entry.size * entry.itemsize for entry in self.entries)

    def signature(self, kinds: bool = False) -> str:
        """Returns a line such as `fc.bias: float32[10]` for each entry."""
        return "".join(
            f"{entry.name}: {entry.dtype}{list(entry.shape)}"
            + (f" {entry.kind}\n" if kinds else "\n") for entry in self.entries)

    def tensors(self) -> dict[str, Any]:
        """Looks the entries up again, because modules reassign buffers.

        Raises:
            InvalidArgument: one is gone, or has another shape. So do the
                methods that read and load.
        """
        current = named_tensors(self.model)
        for entry in self.entries:
            shape = getattr(current.get(entry.name), "shape", None)
            if shape is None or tuple(shape) != entry.shape:
                raise _invalid(
                    f"the model's {entry.name!r} had shape {list(entry.shape)} "
                    + ("and is gone" if shape is None
                       else f"and now has {list(shape)}"))
        return {entry.name: current[entry.name] for entry in self.entries}

    def read(self, out: NDArray[Any] | None = None) -> NDArray[Any]:
        """Returns all values as one vector [size]: `out`, or a float32 one."""
        values = np.empty(self.size, np.float32) if out is None else out
        for entry, tensor, part in self._parts(values, raw=False):
            if "complex" in entry.dtype:
                raise _invalid(f"cannot average the complex {entry.name!r}")
            if isinstance(tensor, np.ndarray):
                part[...] = tensor
            else:
                _torch().from_numpy(part).copy_(tensor.detach())
        return values

    def load(self, values: NDArray[Any]) -> None:
        """Assigns a vector like that of `read`, rounded to each entry's type.

        An entry that `read` would round keeps its exact values if `values` has
        just those rounded ones.
        """
        for entry, tensor, part in self._parts(values, raw=False):
            if entry.itemsize > part.itemsize or not entry.floating:
                if np.array_equal(to_numpy(tensor).astype(part.dtype), part):
                    continue
            assign(tensor, part if entry.floating else np.rint(part))

    def read_bytes(self) -> NDArray[np.uint8]:
        """Returns the exact bits of all entries, [nbytes]."""
        data = np.empty(self.nbytes, np.uint8)
        for entry, tensor, part in self._parts(data, raw=True):
            if isinstance(tensor, np.ndarray):
                part.view(entry.dtype).reshape(entry.shape)[...] = tensor
            elif entry.size:
                torch = _torch()
                typed = tensor.detach().to(getattr(torch, entry.dtype))
                # `reshape` would keep the odd stride of a single element.
                flat = typed.contiguous().as_strided([entry.size], [1])
                torch.from_numpy(part).copy_(flat.view(torch.uint8))
        return data

    def load_bytes(self, data: NDArray[np.uint8] | bytes) -> None:
        """Assigns what `read_bytes` returned for the same signature."""
        for entry, tensor, part in self._parts(np.frombuffer(data, np.uint8),
                                               raw=True):
            if isinstance(tensor, np.ndarray):
                tensor[...] = part.view(entry.dtype).reshape(entry.shape)
            elif entry.size:
                aligned = _torch().from_numpy(part.copy())
                assign(tensor, aligned.view(getattr(_torch(), entry.dtype))
                       .reshape(entry.shape))

    def _parts(self, flat: NDArray[Any],
               raw: bool) -> Iterator[tuple[Entry, Any, NDArray[Any]]]:
        expected = self.nbytes if raw else self.size
        if flat.shape != (expected,):
            raise _invalid(f"expected {expected} {'bytes' if raw else 'values'}"
                           f" for the model, not shape {list(flat.shape)}")
        tensors = self.tensors()
        for entry in self.entries:
            count = entry.size * (entry.itemsize if raw else 1)
            part, flat = flat[:count], flat[count:]
            yield (entry, tensors[entry.name],
                   part if raw else part.reshape(entry.shape))


def difference(ours: str, theirs: str, other: str = "the group") -> str:
    """Describes how two signatures differ; empty if they are equal."""
    here, there = (
        dict(line.rpartition(": ")[::2] for line in text.splitlines())
        for text in (ours, theirs))
    found = [f"{name!r} is {here.get(name, 'missing')} here and "
             f"{there.get(name, 'missing')} in {other}"
             for name in {**here, **there} if here.get(name) != there.get(name)]
    if len(found) > 3:
        found[3:] = [f"{len(found) - 3} more differ"]
    if not found and ours != theirs:
        return f"the tensors have another order in {other}"
    return "; ".join(found)


def is_running_statistic(name: str) -> bool:
    """Whether it is a normalization layer's mean or variance, by its name."""
    return name.rpartition(".")[2] in _NORM_BUFFERS[:2]


def named_tensors(model: Any) -> dict[str, Any]:
    """Returns a model's current tensors, local and tied ones included."""
    return {name: tensor for name, tensor, _ in _walk(model, "")}


def to_numpy(tensor: Any) -> NDArray[Any]:
    """Returns an array or tensor in host memory, with bfloat16 as float32."""
    if isinstance(tensor, np.ndarray):
        return tensor
    tensor = tensor.detach().cpu()
    widen = tensor.dtype == _torch().bfloat16
    return np.asarray(tensor.float() if widen else tensor)


def assign(tensor: Any, values: Any) -> None:
    """Copies `values` into an array or tensor of the same shape, in place."""
    if isinstance(tensor, np.ndarray):
        tensor[...] = values
        return
    if isinstance(values, (np.ndarray, np.generic)):
        values = _torch().from_numpy(
            np.require(np.asarray(values), requirements=["C", "W"]))
    # An expanded tensor stores each of its broadcast dimensions once.
    stored = tuple(slice(None if stride else 1) for stride in tensor.stride())
    tensor.detach()[stored].copy_(values[stored])


def _walk(item: Any, name: str) -> Iterator[tuple[str, Any, str]]:
    """Yields each tensor's name, the tensor, and its role in a module."""
    prefix = name + "." if name else ""
    if hasattr(item, "named_buffers"):
        saved = {key: value for key, value
                 in item.state_dict(keep_vars=True).items()
                 if hasattr(value, "is_complex")}
        first: dict[int, str] = {}
        for key, value in saved.items():
            first.setdefault(id(value), key)
        for key in [*sorted(first.values()),
                    *(key for key in saved if first[id(saved[key])] != key)]:
            yield prefix + key, saved[key], "saved"
        for key, value in item.named_buffers():
            if id(value) not in first and key not in saved:
                yield prefix + key, value, "transient"
    elif isinstance(item, Mapping):
        for key in sorted(item, key=str):
            yield from _walk(item[key], f"{prefix}{key}")
    elif hasattr(item, "shape") or (name and not _holds_arrays(item)):
        yield name or "0", item, "plain"
    elif isinstance(item, Iterable) and not isinstance(item, (str, bytes)):
        for index, part in enumerate(item):
            yield from _walk(part, f"{prefix}{index}")
    else:
        raise _invalid("a model must be a torch.nn.Module, an array, or a list "
                       f"or dict of arrays, not {type(item).__name__}")


def _holds_arrays(item: Any) -> bool:
    return isinstance(item, (list, tuple)) and not any(map(np.isscalar, item))


def _match(tensors: Mapping[str, Any],
           globs: Iterable[tuple[str, str]]) -> dict[int, str]:
    """Returns the chosen kinds by `id`, so that they cover tied tensors."""
    chosen = {}
    for glob, kind in globs:
        if kind not in KINDS:
            raise _invalid(f"the kind of {glob!r} must be one of "
                           f"{', '.join(KINDS)}, not {kind!r}")
        names = (fnmatch.filter(tensors, str(glob))
                 + fnmatch.filter(tensors, f"{glob}.*"))
        if not names:
            raise _invalid(f"the pattern {glob!r} for {kind} tensors matches "
                           f"none of {list(tensors)}")
        chosen.update({id(tensors[name]): kind for name in names})
    return chosen


def _describe(name: str, tensor: Any) -> Entry:
    if isinstance(tensor, np.ndarray):
        problem = "" if tensor.flags.writeable else "is read-only"
        if tensor.dtype.kind not in "biufc":
            problem = f"has type {tensor.dtype}"
    elif not hasattr(tensor, "is_complex"):
        problem = f"is a {type(tensor).__name__}"
    elif _torch().nn.parameter.is_lazy(tensor) or tensor.is_meta:
        problem = "has no values yet"
    else:
        dense = tensor.layout == _torch().strided and not tensor.is_quantized
        problem = "" if dense else "is sparse or quantized"
    if problem or "\n" in name:
        raise _invalid(
            f"the model's {name!r} {problem or 'has a multi-line name'}; "
            "it is updated in place, so it must be a writable NumPy array or "
            "tensor of numbers")
    dtype = getattr(tensor.dtype, "name", None) or str(tensor.dtype)
    return Entry(name, tuple(tensor.shape), dtype.removeprefix("torch."),
                 tensor.dtype.itemsize, "")


def _default_kind(entry: Entry, tensor: Any, role: str, buffers: str,
                  frozen: str) -> str:
    if entry.floating and not isinstance(tensor, np.ndarray):
        if isinstance(tensor, _torch().nn.Parameter):
            return ("parameter" if tensor.requires_grad else
                    frozen if tensor.isfinite().all() else "constant")
    if entry.name.rpartition(".")[2] in _NORM_BUFFERS:
        return "statistic"
    if not entry.floating:
        return "constant"
    if role == "plain":
        return "parameter"
    return buffers if tensor.isfinite().all() else "constant"


def _torch() -> Any:
    """Returns PyTorch, which whoever passed a tensor has imported."""
    return sys.modules["torch"]


def _invalid(message: str) -> InvalidArgument:
    return InvalidArgument(message, action="sharing a model",
                           hint="see help(paramo.model_state.ModelState)")
