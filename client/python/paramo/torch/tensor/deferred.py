"""A tensor whose values arrive when it is first used."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor

from paramo.torch import private

_aten: Any = torch.ops.aten
# These read no values, so their results can wait too.
_RESHAPES = {_aten.view.default, _aten.unsqueeze.default, _aten.squeeze.dim,
             _aten.squeeze.default}
_JOINS = {_aten.cat.default, _aten.stack.default}


class Joinable:
    """A `wait` that can also write its values straight into a concatenation."""

    def __call__(self) -> None:
        raise NotImplementedError

    def can_write(self, width: int) -> bool:
        """Whether it is still unfilled, and has rows of this many elements."""
        raise NotImplementedError

    def write_all(self, targets: Sequence[tuple[Any, Any]]) -> None:
        """Takes objects of its own class, each with an array [n, width]."""
        raise NotImplementedError


class Deferred(Tensor):
    """Owns its memory like any tensor, and calls `wait` before it is read.

    Every PyTorch operator reaches `__torch_dispatch__`, whether Python, C++ or
    TorchScript calls it, and returns a plain tensor.
    """

    __torch_function__: Any = private.no_torch_function
    _wait: Callable[[], None] | None = None

    @staticmethod
    def over(buffer: Tensor, wait: Callable[[], None] | None) -> Deferred:
        """Shares the memory of `buffer`, which `wait` fills."""
        tensor: Deferred = private.make_subclass(Deferred, buffer)
        tensor._wait = wait
        return tensor

    # PyTorch 2.4 would compile this method when a compiled function calls it.
    @classmethod
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def __torch_dispatch__(cls, func: Any, types: Any,
                           args: Any = (), kwargs: Any = None) -> Any:
        if func in _JOINS and len(types) == 1 and not kwargs:
            with private.without_dispatch():
                joined = _join(func is _aten.stack.default, *args)
            if joined is not None:
                return joined
        wait = args[0]._wait if func in _RESHAPES else None
        if wait is None:
            wait_for((*args, *kwargs.values()) if kwargs else args)
        if len(types) > 1:  # another subclass must see the operator too
            args, kwargs = private.tree_map_only(Deferred, Deferred._plain,
                                                 (args, kwargs or {}))
            return func(*args, **kwargs)
        with private.without_dispatch():
            result = func(*args, **(kwargs or {}))
        return result if wait is None else Deferred.over(result, wait)

    def detach(self) -> Tensor:
        """Keeps the class, as `nn.Parameter` requires of a subclass."""
        return Deferred.over(Tensor.detach(self), None)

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
        self._plain().map_(_aten.alias.default(tensor), callable)
        return self

    def untyped_storage(self) -> Any:
        return self._plain().untyped_storage()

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
        plain: Tensor = _aten.alias.default(self)
        return plain


def _join(stacks: bool, tensors: Sequence[Any], dim: int = 0) -> Tensor | None:
    """Runs `cat` or `stack` without filling the operands, which saves a copy
    of all outputs. Returns None if the operator must run as usual."""
    first = tuple(tensors[0].shape)
    dim += (len(first) + stacks) * (dim < 0)
    if not 0 < dim < len(first) + stacks <= 3 or 0 in first:
        return None
    outer, inner = first[:dim], first[dim + 1 - stacks:]
    unit, ends = math.prod(inner), [0]
    for tensor in tensors:
        shape = tuple(tensor.shape)
        if not (tensor.is_cpu and tensor.dtype is torch.float32
                and tensor.layout is torch.strided and len(shape) == len(first)
                and shape[:dim] == outer and shape[dim + 1 - stacks:] == inner):
            return None
        ends.append(ends[-1] + unit * (1 if stacks else shape[dim]))
    result = torch.empty((*outer, ends[-1] // unit, *inner),
                         dtype=torch.float32, device="cpu")
    matrix = result.view(-1, ends[-1])
    array, targets, others = matrix.numpy(), [], []
    for tensor, start, end in zip(tensors, ends, ends[1:], strict=False):
        wait = getattr(tensor, "_wait", None)
        if isinstance(wait, Joinable) and wait.can_write(end - start):
            targets.append((wait, array[:, start:end]))
        else:
            others.append((tensor, matrix[:, start:end]))
    if not targets:
        return None
    targets[0][0].write_all(targets)
    for tensor, out in others:
        wait_for([tensor])
        out.copy_(tensor.reshape(out.shape))
    return result


def wait_for(values: Any) -> None:
    for value in values:
        if isinstance(value, Deferred):
            if value._wait is not None:
                value._wait()
                value._wait = None
        elif isinstance(value, (list, tuple)):
            wait_for(value)
