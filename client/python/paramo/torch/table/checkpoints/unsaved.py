"""Entries of a state dict for rows or moments that it cannot hold.

Frameworks call `state_dict` only to list its keys, so the call must succeed.
Saving, copying or loading such an entry fails instead.
"""

from __future__ import annotations

from typing import Any, NoReturn

from torch import Tensor

from paramo.errors import InvalidArgument
from paramo.torch.tensor.virtual import Source, Virtual

SNAPSHOTS_HINT = (
    'pass table_options={"snapshots": URL} to distribute, or snapshots=URL to '
    "a paramo.torch.Embedding, so that a state refers to a snapshot"
)


class Unsaved(Source):
    """Refuses every use of its values. It is itself the entry of moments."""

    is_exact = True

    def __init__(self, message: str, hint: str) -> None:
        self._message = message
        self._hint = hint

    def like(self, weight: Tensor) -> Tensor:
        """Returns an entry with the shape, dtype and device of a weight."""
        self.shape = weight.shape[0], weight.shape[1]
        entry: Tensor = _Entry.of(self, weight.dtype, weight.device)
        return entry

    def refuse(self, *_: Any, **__: Any) -> NoReturn:
        raise InvalidArgument(
            self._message, action="use a state dict", hint=self._hint
        )

    shortcut = read = rebind = too_large = __reduce_ex__ = refuse

    def __repr__(self) -> str:
        return f"Unsaved({self._message!r})"


class AwaitingLoad(Unsaved):
    """Stands for the rows of a restart that has older dense layers. A load may
    use the entry as its template."""

    def __init__(self, error: Exception) -> None:
        self._error = error
        self._message = str(error)

    def like(self, weight: Tensor) -> Tensor:
        """On the meta device, loaders do not ask for the entry's memory."""
        return super().like(weight.to("meta"))

    def refuse(self, *_: Any, **__: Any) -> NoReturn:
        raise self._error

    shortcut = read = rebind = too_large = __reduce_ex__ = refuse


class _Entry(Virtual):
    """Also refuses savers that read a tensor's memory, as safetensors does."""

    source: Unsaved

    def data_ptr(self) -> NoReturn:
        self.source.refuse()

    storage = untyped_storage = data_ptr

    def _view(self, func: Any, args: Any, kwargs: Any) -> Any:
        views = super()._view(func, args, kwargs)
        for view in [views] if isinstance(views, Tensor) else views:
            view.__class__ = _Entry
        return views

    def __repr__(self, **_: Any) -> str:  # type: ignore[override]
        return repr(self.source)


def check_saved(entry: Any) -> None:
    """Raises InvalidArgument if this value of a state dict has no values."""
    if isinstance(source := getattr(entry, "source", entry), Unsaved):
        source.refuse()
