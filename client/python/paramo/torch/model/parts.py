"""Lists a module's parameters, buffers and tables by their names."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.model.extra_state import ExtraState
from paramo.torch.step.module import TableModule
from paramo.torch.table import selection
from paramo.torch.table.rows import Rows, by_handle


class DenseTensors(Mapping[str, Tensor]):
    """A model's parameters and persistent buffers, without its tables.

    It avoids `state_dict`, which would download the tables. Each access looks
    the tensor up again, because modules reassign buffers. A parameter keeps its
    name if pruning or a parametrization has moved it.

    Attributes:
        places: the dict and the key of each tensor.
        parameters: as they were at the construction.
    """

    def __init__(self, model: nn.Module) -> None:
        plain = selection.plain_names(model)
        self.places: dict[str, tuple[Any, str]] = {
            f"{plain[path]}.{key}".lstrip("."): (held, key)
            for path, module in model.named_modules()
            for held, key in private.saved_tensors(module)
            if held[key] is not None and id(held[key]) not in by_handle
        }
        self.parameters = {
            name: held[key]
            for name, (held, key) in self.places.items()
            if isinstance(held[key], nn.Parameter)
        }

    def __getitem__(self, name: str) -> Any:
        held, key = self.places[name]
        try:
            return held[key]
        except KeyError:
            return self.parameters.get(name)

    def __iter__(self) -> Iterator[str]:
        return iter(self.places)

    def __len__(self) -> int:
        return len(self.places)


class Parts:
    """A tied parameter or table has its first name. Wrappers add nothing to
    names.

    Attributes:
        tensors: the dense parameters and the buffers.
        names: of the dense parameters.
        tables: by the name of their weight.
    """

    def __init__(self, model: nn.Module) -> None:
        self.tensors = DenseTensors(model)
        self.names: dict[Tensor, str] = {
            parameter: name
            for parameter, name in selection.parameter_names(model).items()
            if id(parameter) not in by_handle
        }
        self.buffers = [
            name for name, x in self.tensors.items() if x not in self.names
        ]
        plain = selection.plain_names(model)
        self.extra = ExtraState(model, plain)
        names: dict[Rows, str] = {}
        for path, module in model.named_modules():
            if isinstance(module, TableModule):
                name = f"{plain[path]}.weight".lstrip(".")
                names.setdefault(module._rows, name)
        self.tables = {name: rows for rows, name in names.items()}

    def dense(self) -> Iterator[tuple[str, Tensor]]:
        """Yields the dense parameters and the buffers."""
        for name in (*self.names.values(), *self.buffers):
            if (tensor := self.tensors[name]) is not None:
                yield name, tensor

    def all_parameters(self) -> set[Tensor]:
        handles = (rows.gradient.handle for rows in self.tables.values())
        return {*self.names, *handles}


def shape_of(tensor: Any) -> list[int | None]:
    """A lazy module's tensors have none before its first forward pass."""
    return [None] if nn.parameter.is_lazy(tensor) else list(tensor.shape)


def fits(stored: Any, tensor: Any) -> bool:
    """Whether values of this shape fit it. Servers store a scalar as [1]."""
    shape = shape_of(tensor)
    return shape == [None] or list(stored or [1]) == (shape or [1])


def module_of(weight: str) -> str:
    return weight.removesuffix("weight").rstrip(".") or "the model"
