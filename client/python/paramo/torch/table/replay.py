"""Repeats a model's initialization on a copy of the model without values.

A meta tensor keeps no record of what was written to it, so the only way to
learn its distribution is to watch the initializing code run again.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from paramo.rules import Constant, Initializer, Normal
from paramo.torch import callers, private
from paramo.torch.table.row_source import equivalent_initializer
from paramo.torch.tensor.virtual import BYTES_MAX, aten, written

Initialize = Callable[[Any], object]  # takes the module

# These functions of `nn.init` may skip a meta tensor, or take several writes.
_COMPOSITES = "trunc_normal_", "orthogonal_", "sparse_"
# Fewer than one normal value in a million lies beyond so many deviations.
_UNTRUNCATED_DEVIATIONS = 5


class Write(NamedTuple):
    """Describes one write to an embedding's weight.

    Attributes:
        initializer: replaces the values; without it, `factor` scales them.
        inexact: names the operation if this description is only approximate.
    """

    initializer: Initializer | None = None
    factor: float = 1.0
    inexact: str | None = None


class Effect(NamedTuple):
    """Holds the writes to one weight, and how far they raise its version."""

    writes: list[Write]
    versions: int


def observe(
    module: nn.Module, initialize: Initialize, embeddings: Collection[Any]
) -> dict[Any, Effect] | None:
    """Returns the effect on each of these embeddings in `module`, or None if
    `initialize` fails without values. The module is unchanged."""
    copies: dict[int, Any] = {}
    stand_in = _stand_in(module, copies)
    probes = {x: _Probe(copies[id(x)]) for x in embeddings if id(x) in copies}
    own = list(probes.values())
    try:
        with (
            torch.no_grad(),
            torch.random.fork_rng(devices=[]),
            torch.device("meta"),
            _Calls(own),
            _Operators(own, _storages(module, kept=())),
        ):
            initialize(stand_in)
    except Exception:
        return None
    return {x: probe.effect() for x, probe in probes.items()}


def apply(
    module: nn.Module, initialize: Initialize, tensors: Collection[Tensor]
) -> None:
    """Lets `initialize` write to these tensors of `module`, and no others.

    Raises:
        MemoryError: it creates a tensor of a large table's size.
    """
    copies: dict[int, Any] = {id(x): x for x in tensors}
    protected = _storages(module, kept=copies.keys())
    limit = _NoLargeTensors()  # type: ignore[no-untyped-call]
    with torch.no_grad(), _Operators([], protected), limit:
        initialize(_stand_in(module, copies))


def _stand_in(value: Any, copies: dict[int, Any]) -> Any:
    """Copies a module's structure, with meta tensors in place of its own."""
    if id(value) in copies:
        return copies[id(value)]
    if isinstance(value, Tensor) and not nn.parameter.is_lazy(value):
        empty = torch.empty(value.shape, dtype=value.dtype, device="meta")
        if isinstance(value, nn.Parameter):
            empty = nn.Parameter(empty, value.requires_grad)
        return copies.setdefault(id(value), empty)
    if isinstance(value, nn.Module):
        copy = copies[id(value)] = object.__new__(type(value))
        for name, x in vars(value).items():
            vars(copy)[name] = _stand_in(x, copies)
        return copy
    if isinstance(value, dict) and type(value).__module__ in (
        "builtins",
        "collections",
    ):
        entries = copies[id(value)] = value.copy()
        for key, x in value.items():
            if isinstance(x, Tensor | nn.Module):
                entries[key] = _stand_in(x, copies)
        return entries
    return value


def _is_plain(value: Any) -> bool:
    is_tensor = type(value) in (Tensor, nn.Parameter)
    return is_tensor and value.layout == torch.strided


def _storages(module: nn.Module, kept: Collection[int]) -> dict[int, Any]:
    """Returns the memory of the tensors whose ids are not in `kept`, by id."""
    tensors = *module.parameters(), *module.buffers()
    own = (x for x in tensors if _is_plain(x) and id(x) not in kept)
    return {id(storage := x.untyped_storage()): storage for x in own}


class _Probe:
    """Collects the writes to the stand-in for one embedding."""

    def __init__(self, module: Any) -> None:
        self._module = module
        self._weight = module.weight
        self._storage = self._weight.untyped_storage()
        self._version = private.version(self._weight)
        self._writes: list[Write] = []

    def holds(self, tensor: Any) -> bool:
        return _is_plain(tensor) and tensor.untyped_storage() is self._storage

    def note(self, target: Tensor, write: Write) -> None:
        dim = self._weight.shape[1]
        is_padding = (
            target.numel() == dim
            and target.storage_offset() / dim == self._module.padding_idx
        )
        if is_padding and write == Write(Constant(0)):
            return  # a table does this itself
        if target.numel() != self._weight.numel():
            write = Write(inexact="a write to a part of the weight")
        self._writes.append(write)

    def effect(self) -> Effect:
        if not self.holds(self._module.weight):
            self._writes.append(Write(inexact="an assignment to the weight"))
        versions = private.version(self._weight) - self._version
        return Effect(self._writes, versions)


class _Calls(TorchFunctionMode):
    """Sees the initialization for which PyTorch runs no telling operator."""

    def __init__(self, probes: list[_Probe]) -> None:
        super().__init__()
        self._probes = probes

    def __torch_function__(
        self, func: Any, types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        if call := callers.running_initializer(_COMPOSITES):
            name, given = call
            for probe in self._probes:
                if probe.holds(given["tensor"]):
                    probe.note(given["tensor"], _describe_call(name, given))
        elif func is Tensor.__setitem__ and isinstance(args[2], int | float):
            if isinstance(args[1], int | slice):  # keeps the number visible
                args[0][args[1]].fill_(args[2])
                return None
        return func(*args, **(kwargs or {}))


class _Operators(private.TorchDispatchMode):
    """Reports writes to the probes, and skips writes to the model itself,
    which the initializing code may reach through a closure or a list."""

    def __init__(self, probes: list[_Probe], protected: dict[int, Any]) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._probes = probes
        self._protected = protected

    def __torch_dispatch__(
        self, func: Any, types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        for target in filter(
            torch.is_tensor, written(func, args, kwargs or {})
        ):
            if not _is_plain(target) or (
                id(target.untyped_storage()) in self._protected
            ):
                return target
            for probe in self._probes:
                if probe.holds(target) and not callers.running_initializer(
                    _COMPOSITES
                ):
                    probe.note(target, _describe_operator(func, args))
        return func(*args, **(kwargs or {}))


class _NoLargeTensors(private.TorchDispatchMode):
    """Stops code that has only ever run under `torch.device("meta")`."""

    def __torch_dispatch__(
        self, func: Any, types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        kwargs = kwargs or {}
        if (device := kwargs.get("device")) and device.type != "meta":
            probe = func(*args, **kwargs | {"device": torch.device("meta")})
            if probe.nbytes > BYTES_MAX:
                raise MemoryError("it creates a tensor of more than 1 GiB")
        return func(*args, **kwargs)


def _describe_call(name: str, given: dict[str, Any]) -> Write:
    if name == "orthogonal_":
        std = given["gain"] / math.sqrt(max(given["tensor"].shape))
        return Write(Normal(std), inexact=name)
    std = given["std"]
    if name == "sparse_" or given["mean"]:
        return Write(Normal(std), inexact=name)
    bound = min(-given["a"], given["b"])
    is_exact = bound >= _UNTRUNCATED_DEVIATIONS * std
    return Write(Normal(std), inexact=None if is_exact else name)


def _describe_operator(func: Any, args: Any) -> Write:
    if initializer := equivalent_initializer(func, args):
        return Write(initializer)
    if len(args) == 2 and isinstance(args[1], int | float) and args[1]:
        if func in (aten.mul_.Tensor, aten.mul_.Scalar):
            return Write(factor=args[1])
        if func in (aten.div_.Tensor, aten.div_.Scalar):
            return Write(factor=1 / args[1])
    numbers = [f"{x:g}" for x in args[1:] if isinstance(x, int | float)]
    name = func.overloadpacket.__name__
    return Write(inexact=f"{name}({', '.join(numbers)})")
