"""Lets `torch.distributed.checkpoint` load an entry of another size."""

from typing import Any

from torch import Tensor

from paramo.torch import private


class Resizable(Tensor):
    """An entry of a state_dict whose size depends on the stored rows.

    `torch.distributed.checkpoint` loads a tensor in place, but replaces a value
    that it stored as bytes, so this class asks to be stored as bytes. Some
    savers first copy it into an ordinary tensor. `templates.fit` handles
    those checkpoints. All other uses see an ordinary tensor.
    """

    __torch_function__: Any = private.no_torch_function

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
