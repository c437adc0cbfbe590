"""A tensor whose values arrive when it is first used."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor
from torch.utils._pytree import tree_map_only

_aten: Any = torch.ops.aten
# These read no values, so their results can wait too.
_RESHAPES = {_aten.view.default, _aten.unsqueeze.default, _aten.squeeze.dim,
             _aten.squeeze.default}


class Deferred(Tensor):
    """Owns its memory like any tensor, and calls `wait` before it is read.

    Every PyTorch operator reaches `__torch_dispatch__`, whether Python, C++ or
    TorchScript calls it, and returns a plain tensor.
    """

    __torch_function__: Any = torch._C._disabled_torch_function_impl
    _wait: Callable[[], None] | None = None

    @staticmethod
    def over(buffer: Tensor, wait: Callable[[], None] | None) -> Deferred:
        """Shares the memory of `buffer`, which `wait` fills."""
        tensor: Deferred = Tensor._make_subclass(Deferred, buffer)
        tensor._wait = wait
        return tensor

    # PyTorch 2.4 would compile this method when a compiled function calls it.
    @classmethod
    @torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
    def __torch_dispatch__(cls, func: Any, types: Any,
                           args: Any = (), kwargs: Any = None) -> Any:
        wait = args[0]._wait if func in _RESHAPES else None
        if wait is None:
            wait_for((*args, *kwargs.values()) if kwargs else args)
        if len(types) > 1:  # another subclass must see the operator too
            args, kwargs = tree_map_only(Deferred, Deferred._plain,
                                         (args, kwargs or {}))
            return func(*args, **kwargs)
        with torch._C._DisableTorchDispatch():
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


def wait_for(values: Any) -> None:
    for value in values:
        if isinstance(value, Deferred):
            if value._wait is not None:
                value._wait()
                value._wait = None
        elif isinstance(value, (list, tuple)):
            wait_for(value)
