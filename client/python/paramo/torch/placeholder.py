"""The parameter that represents a table in a model, and its gradient."""

import re
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor, nn

from paramo.torch import callers, weights
from paramo.torch.messages import warn

# These match the names that `_name` returns.
_METADATA = re.compile(
    r"is_\w+|new_\w+|\w+_like|\w*requires_grad|grad_\w+|retains?_grad|version"
    r"|repr|format|dir|hash|n?dim|ndimension|dtype|device|get_device|layout"
    r"|names?|element_size|itemsize|stride|storage_offset|data_ptr|base")
_SIZE = re.compile("shape|size|numel|nelement|len|nbytes")
_IGNORES_UNUSED_ROWS = re.compile(
    r"[ir]?mul|i?(true)?div|neg|abs|square|pow|clamp|clip|nan_to_num|zero|copy"
    r"|isnan|isinf|isfinite|any|all|sum|max|\w*norm|clone|deepcopy|detach|data"
    r"|to|cpu|float|double|flatten|ravel|view|reshape|contiguous|grad")

# Runs a function without dispatching it to a subclass again.
_run: Any = nn.Parameter.__torch_function__
# A context in which accesses skip the checks, which cost microseconds each.
unchecked = torch._C.DisableTorchFunctionSubclass


class Placeholder(nn.Parameter):
    """A single zero that carries a table's `grad` and `requires_grad`.

    If the number of rows is known, the program sees the table's shape and can
    read its rows without a gradient. Other uses of the value give a warning.
    """

    table_shape: Tensor  # on the meta device

    @classmethod
    def __torch_function__(cls, func: Any, types: Any, args: Any = (),
                           kwargs: Any = None) -> Any:
        name = _name(func)
        if _METADATA.fullmatch(name) or not callers.program_uses_tensor():
            return _run(func, types, args, kwargs or {})
        if _SIZE.fullmatch(name):
            args = (args[0].table_shape, *args[1:])
        elif name != "grad":
            read = weights.read(func, args, kwargs or {})
            if read is not NotImplemented:
                return read
            warn_of_value()
        elif len(args) > 1 and isinstance(args[1], KeyedGradient):
            return args[0].set_grad(args[1].row_keys, args[1])
        elif len(args) > 1 and args[1] is not None:
            warn_of_value()
        result = _run(func, types, args, kwargs or {})
        if name == "grad" and hasattr(result, "row_keys"):
            result.__class__ = KeyedGradient
        return result

    def set_grad(self, keys: Tensor, rows: Tensor) -> None:
        """Sets `grad` to `rows`, [n, dim], which belong to `keys`, [n]."""
        grad: Any = torch.zeros_like(self)
        self.grad = grad
        grad.data = rows.to(grad.device)  # skips the shape check
        grad.row_keys = keys

    def __reduce_ex__(self, protocol: Any) -> Any:
        warn_of_value()
        plain: Any = nn.Parameter(self.data, self.requires_grad)
        return plain.__reduce_ex__(protocol)


class KeyedGradient(Tensor):
    """A placeholder's `grad` as the program sees it: a row per used key.

    It warns of operations whose result would differ on a full gradient.
    """

    row_keys: Tensor

    @classmethod
    def __torch_function__(cls, func: Any, types: Any, args: Any = (),
                           kwargs: Any = None) -> Any:
        name = _name(func)
        if (_METADATA.fullmatch(name) or _SIZE.fullmatch(name)
                or not callers.program_uses_tensor()):
            return _run(func, types, args, kwargs or {})
        operands = list(_operands([*args, *(kwargs or {}).values()]))
        first = next(x for x in operands if isinstance(x, cls))
        if not (all(isinstance(x, cls) and x.row_keys.equal(first.row_keys)
                    for x in operands)
                and (_IGNORES_UNUSED_ROWS.fullmatch(name) or (
                    re.fullmatch("i?(add|sub)", name) and len(operands) == 2))):
            _warn_of_rows()
        result = _run(func, types, args, kwargs or {})
        if type(result) is Tensor and result.shape == first.shape:
            result.__class__ = cls
            vars(result)["row_keys"] = first.row_keys
        return result

    def __reduce_ex__(self, protocol: Any) -> Any:
        _warn_of_rows()
        plain: Any = self.as_subclass(Tensor)
        return plain.__reduce_ex__(protocol)


def _warn_of_rows() -> None:
    warn("an embedding's grad has one row per used key, so this operation "
         "differs from PyTorch's; scale, clamp or reduce the gradient, or "
         "register a hook on the embedding's output")


def warn_of_value() -> None:
    warn("an embedding's parameter is a placeholder, so writes, hooks and "
         "gradients do not reach the rows; read up to 1 GiB of a sized table "
         "under torch.no_grad(), or use init=, state_dict, load_state_dict, or "
         "a penalty or hook on the embedding's output")


def _name(func: Any) -> str:
    """Returns a function's or an attribute's name without underscores."""
    accessor = func.__name__ in ("__get__", "__set__", "__delete__")
    return str(getattr(func.__self__ if accessor else func, "__name__", "")
               ).strip("_")


def _operands(values: Any) -> Iterator[Tensor]:
    """Yields the tensors in nested lists, except for plain scalars."""
    for value in values:
        if isinstance(value, (list, tuple)):
            yield from _operands(value)
        elif isinstance(value, (KeyedGradient, Placeholder)) or (
                isinstance(value, Tensor) and value.numel() > 1):
            yield value
