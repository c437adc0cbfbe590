"""A tensor whose values arrive when it is first used.

It must know every way in which PyTorch reads memory, so only tested releases
get such tensors.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from typing import Any, Protocol, cast

import torch
from torch import Tensor

from paramo.torch import callers, private
from paramo.torch.tensor import retained

_aten: Any = torch.ops.aten
# These read no values, so their results can wait too.
_RESHAPES = {
    _aten.view.default,
    _aten.unsqueeze.default,
    _aten.squeeze.dim,
    _aten.squeeze.default,
}
_JOINS = {_aten.cat.default, _aten.stack.default}
_JOINED_KINDS = {(True, torch.float32, torch.strided)}


class Wait(Protocol):
    def __call__(self) -> Wait | None:
        """Makes the values readable on the current stream. Returns what the
        next reader must call, who may use another stream."""


class Joinable:
    """A `wait` that can also write its values straight into a concatenation.

    Attributes:
        buffer: the tensor's memory; None once it is filled.
        width: the only number of columns that it can write, if there is one.
    """

    buffer: Any
    width: int | None = None

    def __call__(self) -> Wait | None:
        raise NotImplementedError

    def write_all(
        self, waits: Sequence[Any], matrix: Any, bounds: list[tuple[int, int]]
    ) -> None:
        """Takes objects of its own class, and the columns of each."""
        raise NotImplementedError


class Deferred(Tensor):
    """Owns its memory like any tensor, and calls `wait` before it is read.

    Every PyTorch operator reaches `__torch_dispatch__`, whether Python, C++ or
    TorchScript calls it, and returns a plain tensor unless that is a view. To
    `torch.compile` it is a wrapper of `_memory`, which a compiled graph gets in
    its place.
    """

    __torch_function__: Any = private.no_torch_function
    _wait: Wait | None = None
    _alias: Tensor | None = None  # the compiler needs one identity
    _is_traced = False  # `_alias` is the compiler's tensor, and has no values
    _was_result = False  # see `_is_result`
    _shares_node = False  # with the outputs of other calls
    _retained_grad: Tensor | None = None

    @staticmethod
    def over(buffer: Tensor, wait: Wait | None) -> Deferred:
        """Shares the memory of `buffer`, which `wait` fills."""
        tensor: Deferred = private.make_subclass(Deferred, buffer)
        tensor._wait = wait
        return tensor

    # A compiled function that calls this method must not compile it.
    @classmethod
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def __torch_dispatch__(
        cls, func: Any, types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        if func in _JOINS and len(types) == 1 and not kwargs:
            with private.without_dispatch():
                joined = _join(func is _aten.stack.default, *args)
            if joined is not None:
                return joined
        wait = args[0]._wait if func in _RESHAPES else None
        is_traced = wait is None and wait_for(
            (*args, *kwargs.values()) if kwargs else args
        )
        if is_traced and _stays_traced(func, args[0]):
            result = func(args[0]._memory, **(kwargs or {}))
            return _traced(result, result.size(), result.stride(), False)
        if is_traced or len(types) > 1:  # another subclass must see it too
            args, kwargs = private.tree_map_only(
                Deferred, Deferred._plain, (args, kwargs or {})
            )
            return func(*args, **kwargs)
        with private.without_dispatch():
            if wait is not None and func is not _aten.view.default:
                result = _as_view(func, *args)
            else:
                result = func(*args, **(kwargs or {}))
        if wait is None and not _tracks_base(func, args):
            return result
        wait = getattr(args[0], "_wait", None)
        if isinstance(result, list):
            return [Deferred.over(x, wait) for x in result]
        return Deferred.over(result, wait)

    def __tensor_flatten__(self) -> Any:
        return ["_memory"], self._is_traced and _is_result(self)

    @staticmethod
    def __tensor_unflatten__(
        inner: dict[str, Tensor], is_result: bool, size: Any, stride: Any
    ) -> Tensor:
        memory = inner["_memory"]
        if type(memory) is Tensor:  # a compiled graph has returned it
            return memory
        return _traced(memory, size, stride, is_result)

    def _is_view(self) -> bool:
        """The compiler fails on a subclass's view that merges dynamic sizes.

        Views keep this class so that they give the same answer.
        """
        return False

    @property
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def _memory(self) -> Tensor:
        """A plain tensor over this memory, which is filled for a graph.

        The compiler and its guards read it as well, and need only its sizes. A
        wait there would end the group of lookups at each graph break, and hide
        the pull's errors.
        """
        if self._is_traced:
            return self._plain()
        if (
            self._wait is not None
            and callers.is_within(private.COMPILED_RUNTIME)
            and not callers.is_within(private.COMPILER)
        ):
            wait_for([self])
        with private.without_dispatch():
            alias = self._alias
            if alias is None or not alias.is_set_to(self):
                alias = self._alias = private.make_subclass(Tensor, self)
        return alias

    def detach(self) -> Tensor:
        """Keeps the class, as `nn.Parameter` requires of a subclass."""
        plain = Tensor.detach(self)
        return plain if self._is_traced else Deferred.over(plain, self._wait)

    def register_hook(self, hook: Any) -> Any:
        """The outputs of a group share a node, which would call the hooks of
        those that the loss does not use with None."""
        return Tensor.register_hook(  # type: ignore[no-untyped-call]
            self, private.skipping_none(hook)
        )

    def retain_grad(self) -> None:
        if self._shares_node and not self.is_leaf:
            retained.outputs[id(self)] = self
        elif not self.retains_grad:
            Tensor.retain_grad(self)

    @property
    def retains_grad(self) -> bool:  # type: ignore[override]
        return id(self) in retained.outputs or super().retains_grad

    @property
    def grad(self) -> Any:
        """PyTorch would warn that an output in `retained` gets no gradient."""
        if self.is_leaf or super().retains_grad:
            return private.PlainTensor.grad.__get__(self)
        return self._retained_grad

    @grad.setter
    def grad(self, value: Tensor | None) -> None:
        private.PlainTensor.grad.__set__(self, value)
        self._retained_grad = value

    @grad.deleter
    def grad(self) -> None:
        self.grad = None

    def set_(self, *args: Any, **kwargs: Any) -> Tensor:
        """Before PyTorch 2.14, the compiler gives its stand-in a fake storage,
        which only the tensor inside can take."""
        Tensor.set_(self._plain() if self._is_traced else self, *args, **kwargs)
        return self

    # The remaining methods reach the memory without an operator.

    def numpy(self, *, force: bool = False) -> Any:
        return self._plain().numpy(force=force)

    def tolist(self) -> Any:
        return self._plain().tolist()

    def data_ptr(self) -> int:
        return self._plain().data_ptr()

    def const_data_ptr(self) -> int:
        plain: Any = self._plain()
        return int(plain.const_data_ptr())

    def apply_(self, *args: Any, **kwargs: Any) -> Tensor:
        self._plain().apply_(*args, **kwargs)
        return self

    def map_(self, tensor: Tensor, callable: Any) -> Tensor:
        self._plain().map_(Tensor.detach(tensor), callable)
        return self

    def untyped_storage(self) -> Any:
        is_described = callers.is_within(private.FAKE_TENSORS)  # reads no value
        plain = self._memory if is_described else self._plain()
        return plain.untyped_storage()

    def __dlpack__(self, *args: Any, **kwargs: Any) -> Any:
        return self._plain().__dlpack__(*args, **kwargs)

    def __reduce_ex__(self, protocol: Any) -> Any:
        plain: Any = self._leaf()
        return plain.__reduce_ex__(protocol)

    def __deepcopy__(self, memo: Any) -> Any:
        plain: Any = self._leaf() if self.is_leaf else self._plain()
        return plain.__deepcopy__(memo)

    def __format__(self, spec: str) -> str:
        return format(self._plain(), spec)

    def __repr__(self, **_: Any) -> str:  # type: ignore[override]
        return repr(self._plain())

    def _leaf(self) -> Tensor:
        plain = Tensor.detach(self)
        if isinstance(self, torch.nn.Parameter):
            return torch.nn.Parameter(plain, self.requires_grad)
        return plain.requires_grad_(self.requires_grad)

    def _plain(self) -> Tensor:
        if wait_for([self]):
            return cast(Tensor, self._alias)
        with private.without_dispatch():
            plain: Tensor = _aten.alias.default(self)
        return plain


def _as_view(func: Any, tensor: Tensor, *args: Any) -> Any:
    """Runs a reshape. Only `view` accepts a tensor that has no memory yet."""
    if Tensor.untyped_storage(tensor).nbytes():
        return func(tensor, *args)
    shape = func(torch.empty(tensor.shape, device="meta"), *args).shape
    return _aten.view.default(tensor, shape)


def _traced(
    memory: Tensor, size: Any, stride: Any, is_result: bool
) -> Deferred:
    """Returns the stand-in for an output with which the compiler traces."""
    tensor: Deferred = private.make_wrapper_subclass(
        Deferred,
        size,
        stride,
        memory.storage_offset(),
        dtype=memory.dtype,
        device=memory.device,
    )
    tensor._alias = memory
    tensor._is_traced = True
    tensor._was_result = is_result
    return tensor


def _is_result(traced: Deferred) -> bool:
    """Whether it is, or is derived from, a value inside a traced graph."""
    is_input = isinstance(traced._memory, private.FakeTensor)
    return traced._was_result or not is_input


def _stays_traced(func: Any, first: Any) -> bool:
    """The compiler detaches its inputs, and clones those that a graph changes.
    Both must keep their class. It also detaches a result to predict the class
    of its gradient, which will be plain."""
    return func is _aten.clone.default or (
        func is _aten.detach.default and not _is_result(first)
    )


def _tracks_base(func: Any, args: Any) -> bool:
    """Whether autograd records the first argument as the result's base."""
    return (
        func.is_view
        and func is not _aten.detach.default
        and not args[0].is_inference()
    )


def _join(stacks: bool, tensors: Sequence[Any], dim: int = 0) -> Tensor | None:
    """Runs `cat` or `stack` without filling the operands, which saves a copy
    of all outputs. Returns None if the operator must run as usual."""
    waits: list[Any] = [
        x._wait if type(x) is Deferred else None for x in tensors
    ]
    leader = next((x for x in waits if isinstance(x, Joinable)), None)
    if (
        leader is None
        or not tensors[0].is_cpu
        or {(x.is_cpu, x.dtype, x.layout) for x in tensors} != _JOINED_KINDS
    ):
        return None
    shapes = [x.shape for x in tensors]
    first = shapes[0]
    dim += (len(first) + stacks) * (dim < 0)
    if not 0 < dim < len(first) + stacks <= 3 or 0 in first:
        return None
    rest = dim + 1 - stacks
    outer = first[:dim]
    inner = first[rest:]
    if {(len(x), x[:dim], x[rest:]) for x in set(shapes)} != {
        (len(first), outer, inner)
    }:
        return None
    unit = math.prod(inner)
    widths = [unit * (1 if stacks else x[dim]) for x in shapes]
    ends = list(itertools.accumulate(widths, initial=0))
    direct = [
        i
        for i, x in enumerate(waits)
        if type(x) is type(leader)
        and x.buffer is not None
        and x.width in (None, widths[i])
    ]
    if not direct:
        return None
    result = torch.empty(
        (*outer, ends[-1] // unit, *inner), dtype=torch.float32, device="cpu"
    )
    matrix = result.view(-1, ends[-1])
    waits[direct[0]].write_all(
        [waits[i] for i in direct],
        matrix.numpy(),
        [(ends[i], ends[i + 1]) for i in direct],
    )
    for i in sorted(set(range(len(tensors))).difference(direct)):
        wait_for([tensors[i]])
        out = matrix[:, ends[i] : ends[i + 1]]
        out.copy_(tensors[i].reshape(out.shape))
    return result


def wait_for(values: Any) -> bool:
    """Returns whether one of them stands for an output in the compiler."""
    is_traced = False
    for value in values:
        if isinstance(value, Deferred):
            is_traced |= value._is_traced
            if (wait := value._wait) is not None:
                value._wait = wait()
        elif isinstance(value, (list, tuple)):
            is_traced |= wait_for(value)
    return is_traced
