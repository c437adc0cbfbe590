"""Views a PyTorch or NumPy model as one flat float32 array."""

import fnmatch
import math
from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from paramo.errors import InvalidArgument

Floats = NDArray[np.float32]


def named_tensors(model: Any) -> dict[str, Any]:
    """Returns the model's tensors, without a module's integer buffers."""
    if hasattr(model, "state_dict"):
        return {name: tensor
                for name, tensor in model.state_dict(keep_vars=True).items()
                if hasattr(tensor, "is_complex")
                and (tensor.is_floating_point() or tensor.is_complex())}
    if hasattr(model, "shape"):
        model = [model]
    if isinstance(model, (list, tuple)):
        model = dict(enumerate(model))
    if not isinstance(model, Mapping):
        raise InvalidArgument(
            "a model must be a torch.nn.Module, an array, or a list or dict "
            f"of arrays, not {type(model).__name__}")
    return {str(name): tensor for name, tensor in model.items()}


def unflatten(layout: str, values: Floats) -> dict[str, Floats]:
    """Splits `values` into views, by a layout's lines of `NAME 2x3`."""
    arrays = {}
    begin = 0
    for line in layout.split("\n")[:-1]:
        if line.startswith("# "):  # paramo-worker's description of features
            continue
        name, _, extents = line.rpartition(" ")
        shape = [int(extent) for extent in extents.split("x") if extent]
        end = begin + math.prod(shape)
        arrays[name] = values[begin:end].reshape(shape)
        begin = end
    return arrays


def assign(model: Any, arrays: Mapping[str, Floats]) -> None:
    """Copies `arrays` into the model's tensors of the same names, in place."""
    tensors = named_tensors(model)
    for name, array in arrays.items():
        _check_tensor(name, tensors.get(name), array.shape)
    for name, array in arrays.items():
        tensor = tensors[name]
        if isinstance(tensor, np.ndarray):
            tensor[...] = array
        else:
            tensor.detach().copy_(tensor.new_tensor(array))


def _check_tensor(name: str, tensor: Any, shape: tuple[int, ...]) -> None:
    if isinstance(tensor, np.ndarray):
        valid = tensor.dtype.kind == "f" and tensor.flags.writeable
    else:
        valid = hasattr(tensor, "detach") and tensor.is_floating_point()
    if not valid or tuple(tensor.shape) != shape or "\n" in name:
        raise InvalidArgument(
            f"the model's {name!r} must be a writable floating-point array or "
            f"tensor of shape {shape}")


class SharedModel:
    """The tensors of a model that are not local, ordered by name."""

    def __init__(self, model: Any, local: str | Iterable[str]) -> None:
        self.model = model
        tensors = named_tensors(model)
        # A tied tensor has its first name, and is local under any of them.
        names = {id(tensors[name]): name for name in reversed(tensors)}
        for pattern in [local] if isinstance(local, str) else local:
            matched = (fnmatch.filter(tensors, pattern)
                       + fnmatch.filter(tensors, pattern + ".*"))
            if not matched:
                raise InvalidArgument(
                    f"local={pattern!r} matches none of {list(tensors)}")
            for name in matched:
                names.pop(id(tensors[name]), None)
        self.shapes = {name: tuple(np.shape(tensors[name]))
                       for name in sorted(names.values())}
        self.layout = "".join(f"{name} {'x'.join(map(str, shape))}\n"
                              for name, shape in self.shapes.items())
        self.tensors()

    def tensors(self) -> dict[str, Any]:
        """Looks the tensors up again, because training may replace them."""
        tensors = named_tensors(self.model)
        for name, shape in self.shapes.items():
            _check_tensor(name, tensors.get(name), shape)
        return {name: tensors[name] for name in self.shapes}

    def read(self) -> Floats:
        values = np.empty(sum(map(math.prod, self.shapes.values())), np.float32)
        views = unflatten(self.layout, values)
        for name, tensor in self.tensors().items():
            views[name][...] = (tensor if isinstance(tensor, np.ndarray)
                                else tensor.detach().float().cpu().numpy())
        return values

    def load(self, values: Floats) -> Floats:
        """Assigns `values` and returns them as rounded by the model's types."""
        assign(self.model, unflatten(self.layout, values))
        exact = all(str(tensor.dtype).endswith(("float32", "float64"))
                    for tensor in self.tensors().values())
        return values if exact else self.read()

    def copy_local(self) -> dict[str, Any]:
        return {
            name: (np.array(tensor) if isinstance(tensor, np.ndarray)
                   else tensor.detach().cpu().double().numpy().copy())
            for name, tensor in named_tensors(self.model).items()
            if name not in self.shapes
            and "float" in str(getattr(tensor, "dtype", ""))
            and not isinstance(tensor, np.generic)}
