"""Lets `torch.distributed.checkpoint` load an entry of another size."""

from typing import Any

import torch
from torch import Tensor

from paramo.torch import callers, private

_PLANNER = "torch.distributed.checkpoint.default_planner"


class Resizable(Tensor):
    """An entry of a state_dict whose size depends on the stored rows.

    `torch.distributed.checkpoint` loads a tensor in place, but replaces a value
    that it stored as bytes, so this class asks to be stored as bytes. Some
    savers first copy it into an ordinary tensor. To load such a checkpoint, the
    entry takes the saved size. All other uses see an ordinary tensor.

    Attributes:
        is_load_target: whether a checkpoint is loaded into it in place.
    """

    __torch_function__: Any = private.no_torch_function
    is_load_target = False

    def __create_write_items__(self, name: str, _: Any) -> list[Any]:
        from torch.distributed.checkpoint import metadata, planner

        index = metadata.MetadataIndex(name)
        return [planner.WriteItem(index, planner.WriteItemType.BYTE_IO)]

    def __reduce_ex__(self, protocol: Any) -> Any:
        plain: Any = self.as_subclass(Tensor)
        return plain.__reduce_ex__(protocol)

    def __deepcopy__(self, memo: Any) -> Any:
        """PyTorch takes an empty subclass for a wrapper, and refuses it."""
        return self.clone().as_subclass(Resizable)

    def new_empty(self, *args: Any, **kwargs: Any) -> Any:
        """Keeps the class in the copies of `async_save`."""
        return super().new_empty(*args, **kwargs).as_subclass(Resizable)

    def size(self, *args: Any, **kwargs: Any) -> Any:
        """The loader has no other hook before it compares the sizes."""
        saved = self._saved_size()
        if saved is not None:
            self.is_load_target = True
            if saved != self.shape:
                self.data = super().new_zeros(saved)
        return super().size(*args, **kwargs)

    def _saved_size(self) -> torch.Size | None:
        """Returns it only while a load of this tensor is being planned."""
        for planner in callers.objects_within(_PLANNER):
            from torch.distributed.checkpoint.planner import LoadPlanner

            if isinstance(planner, LoadPlanner):
                return _size_in_checkpoint(planner, self)
        return None


def _size_in_checkpoint(planner: Any, tensor: Tensor) -> torch.Size | None:
    # The planner has no metadata until it is set up.
    if metadata := getattr(planner, "metadata", None):
        for name, value in planner.state_dict.items():
            if value is tensor:
                entry = metadata.state_dict_metadata.get(name)
                return getattr(entry, "size", None)
    return None
