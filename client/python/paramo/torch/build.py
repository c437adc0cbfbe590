"""Builds a model without allocating its large embeddings."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import inspect
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.messages import check_count
from paramo.torch.pretrained.loading import PretrainedLoads
from paramo.torch.table import selection
from paramo.torch.table.initial import resizing
from paramo.torch.table.initial.built import BuiltTensor, record_of
from paramo.torch.table.initial.built_rows import BuiltRows
from paramo.torch.table.initial.distribution import Distribution


@contextlib.contextmanager
def building(min_bytes: int = 64 << 20) -> Iterator[None]:
    """Leaves the large embeddings that this thread creates unallocated.

    Build any model in the block, and pass it to `distribute`. Each such
    `nn.Embedding` or `nn.EmbeddingBag` then becomes a table under any
    optimizer, and the servers create its rows from the distribution that the
    program has written to its weight. All other layers are built as usual.

    The weight follows in-place writes until `distribute`, also after the block.
    If the servers cannot reproduce them, `distribute` refuses a new table that
    lacks the option "init". An embedding that gets real values for all rows, or
    that cannot be a table, is allocated.

    `torch.manual_seed` decides the rows of a new table, as of the worker that
    creates the table. Each draw of an unallocated weight takes only one random
    number, so the other layers get different values than without the block.

    Args:
        min_bytes: the size of the smallest weight to leave unallocated. An
            embedding with the argument device="meta" may have any size.

    Raises:
        InvalidArgument: the program reads more than half of such a weight, or
            more than 64 MiB of it, before `distribute`.
    """
    block = _Block(check_count("min_bytes", min_bytes, 0))
    token = _current.set(block)
    try:
        with _patches.applied(), block.loads:
            yield
    finally:
        _current.reset(token)
    block.finish()


class _Block:
    """Creates the embeddings of one use of `building`.

    Attributes:
        loads: keeps `from_pretrained` from reading their rows.
    """

    def __init__(self, min_bytes: int) -> None:
        self._min_bytes = min_bytes
        self._built: weakref.WeakSet[nn.Module] = weakref.WeakSet()
        self.loads = PretrainedLoads(record_of)

    def rows_for(self, module: Any, given: dict[str, Any]) -> BuiltRows | None:
        """Takes a constructor's arguments; None leaves the module alone."""
        if given.get("_weight") is not None:
            return None
        device = given.get("device")
        like = torch.empty(0, dtype=given.get("dtype"), device=device)
        count, dim = int(given["num_embeddings"]), int(given["embedding_dim"])
        is_large = count * dim * like.element_size() >= self._min_bytes
        is_wanted = is_large or (like.is_meta and device is not None)
        if not (is_wanted and like.is_floating_point() and min(count, dim) > 0):
            self.loads.watch_scales()
            return None
        self._built.add(module)
        self.loads.watch()
        resizing.watch(self.loads)
        return BuiltRows((count, dim), like.dtype, like.device)

    def finish(self) -> None:
        """Gives ordinary parameters to the embeddings with real values."""
        for module in self._built:
            for x in module.parameters(recurse=False):
                if isinstance(x, BuiltTensor) and record_of(x) is None:
                    x.allocate()


class _Patches:
    """Changes PyTorch while any thread is in a block."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._users = 0
        self._undo = contextlib.ExitStack()

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        with self._lock:
            if not self._users:
                self._apply()
            self._users += 1
        try:
            yield
        finally:
            with self._lock:
                self._users -= 1
                if not self._users:
                    self._undo.close()

    def _apply(self) -> None:
        self._wrap(nn.Embedding, "__init__", _construct)
        self._wrap(nn.EmbeddingBag, "__init__", _construct)
        # These two functions would read or allocate all values.
        self._wrap(nn.init, private.TRUNCATED_NORMAL, _truncated_normal)
        self._wrap(nn.init, "orthogonal_", _orthogonal)
        register = nn.modules.module.register_module_parameter_registration_hook
        self._undo.callback(register(_allocate_if_tied).remove)

    def _wrap(self, owner: Any, name: str, wrapper: Callable[..., Any]) -> None:
        if (plain := getattr(owner, name, None)) is None:
            return

        @functools.wraps(plain)
        def wrapped(*args: Any, **kwargs: Any) -> Any:
            return wrapper(plain, *args, **kwargs)

        setattr(owner, name, wrapped)
        self._undo.callback(setattr, owner, name, plain)


_current = contextvars.ContextVar[_Block | None]("block", default=None)
_patches = _Patches()


def _construct(plain: Any, module: Any, *args: Any, **kwargs: Any) -> None:
    call = inspect.signature(plain).bind(module, *args, **kwargs)
    block = _current.get()
    rows = block.rows_for(module, call.arguments) if block else None
    if rows is None:
        plain(module, *args, **kwargs)
        return
    call.arguments["_weight"] = rows.tensor()
    plain(*call.args, **call.kwargs)
    is_meta = torch.empty(0).is_meta  # that device takes no random numbers
    with torch.random.fork_rng([], enabled=is_meta):
        module.reset_parameters()
    rows.writes = 0
    if is_meta:  # Transformers then skips its initialization
        rows.forget('its construction under torch.device("meta")')


def _truncated_normal(
    plain: Any, tensor: Any, *args: Any, **kwargs: Any
) -> Any:
    if not _is_large(tensor):
        return plain(tensor, *args, **kwargs)
    new = Distribution.normal(*map(float, args[:4]))
    tensor.source.take_seed(new, kwargs.get("generator"))
    return _replace(tensor, new, "trunc_normal_")


def _orthogonal(plain: Any, tensor: Tensor, *args: Any, **kwargs: Any) -> Any:
    if not _is_large(tensor):
        return plain(tensor, *args, **kwargs)
    return _replace(tensor, None, "orthogonal_")


def _is_large(tensor: Tensor) -> bool:
    return isinstance(tensor, BuiltTensor) and not tensor.is_small()


def _replace(tensor: Any, new: Distribution | None, cause: str) -> Any:
    tensor.source.replace(tensor, new, cause)
    return tensor


def _allocate_if_tied(module: nn.Module, name: str, parameter: Any) -> None:
    """A weight that is tied to another kind of layer cannot be a table, and
    wrappers such as FSDP2 need its values before `distribute`."""
    rows = record_of(parameter)
    if rows is None or getattr(module, name, None) is parameter:
        return
    is_shared = selection.is_embedding_weight(module, name)
    is_tied = rows.is_registered and not is_shared
    if is_tied and rows.distribution and rows.files is None:
        parameter.allocate()
    rows.is_registered = True
