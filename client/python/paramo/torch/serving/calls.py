"""Makes the outermost call of an attached module one request."""

from __future__ import annotations

import contextlib
import functools
import inspect
import numbers
import types
from collections.abc import Callable
from threading import get_ident
from typing import Any

import torch
from torch import Tensor, nn

from paramo.errors import NotFound
from paramo.torch import private
from paramo.torch.embedding import Embedding, EmbeddingBag
from paramo.torch.serving.follower import Follower
from paramo.torch.serving.source import eager
from paramo.torch.step.module import TableModule

_EMBEDDINGS = nn.Embedding, nn.EmbeddingBag, TableModule
_PLAIN_TABLES = Embedding, EmbeddingBag
_COMPARED_MAX = 1 << 16  # elements


class GuardedMethod:
    """Replaces a method on one module. A copy of the module has the original.

    Attributes:
        owner: the `Attached`, which lives as long as the module.
    """

    def __init__(
        self, module: nn.Module, name: str, follower: Follower, owner: Any
    ) -> None:
        self._module = module
        self._name = name
        self._follower = follower
        self.owner = owner
        self._has_tables = (
            _has(module, TableModule)
            if follower.is_started
            else (_has(module, _EMBEDDINGS))
        )
        own = vars(module).get(name)
        self._own: Any = own._own if isinstance(own, GuardedMethod) else own

    @property
    def __wrapped__(self) -> Any:
        """A lazy `attach` changes an embedding's class at its first call."""
        method = getattr(type(self._module), self._name)
        return self._own or types.MethodType(method, self._module)

    @property
    def __code__(self) -> Any:
        """`torch.export` reads it from `forward`."""
        return self.__wrapped__.__code__

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        if torch.compiler.is_dynamo_compiling():
            if not self._has_tables:  # it compiles without a graph break
                return self._call(*args, **kwargs)
        elif (x := self._follower.context.get()) and x.thread == get_ident():
            if self._own:  # this repeats `_call`, which saves a microsecond
                return self._own(*args, **kwargs)
            method = getattr(type(self._module), self._name)
            return method(self._module, *args, **kwargs)
        return in_request(self._follower, self._call, args, kwargs)

    def __reduce__(self) -> Any:
        if self._own:
            return functools.partial, (self._own,)
        return getattr, (self._module, self._name)

    def _call(self, *args: Any, **kwargs: Any) -> Any:
        if self._own:
            return self._own(*args, **kwargs)
        method = getattr(type(self._module), self._name)
        return method(self._module, *args, **kwargs)


def close_earlier(model: nn.Module, owner: Any) -> None:
    """Closes the other attachments of the model and of its parts."""
    for module in model.modules():
        call = vars(module).get(private.CALL)
        if isinstance(call, GuardedMethod) and call.owner is not owner:
            call.owner.close()


def guard(model: nn.Module, follower: Follower, owner: Any) -> None:
    close_earlier(model, owner)
    for module in model.modules():
        # This covers the hooks too. TorchScript needs a dense module's own
        # `forward`, so only the others have a guard for direct calls of that.
        call = GuardedMethod(module, private.CALL, follower, owner)
        vars(module)[private.CALL] = call
        # It calls the model once for each token, and keeps a cache between.
        generate = inspect.getattr_static(type(module), "generate", None)
        if inspect.isfunction(generate):
            method = GuardedMethod(module, "generate", follower, owner)
            vars(module)["generate"] = method
        # A plain table opens a request itself.
        is_plain = follower.is_started and type(module) in _PLAIN_TABLES
        if call._has_tables and not (
            is_plain and "forward" not in vars(module)
        ):
            vars(module)["forward"] = GuardedMethod(
                module, "forward", follower, owner
            )


@private.run_uncompiled  # type: ignore[untyped-decorator]
def in_request(
    follower: Follower,
    call: Callable[..., Any],
    args: Any,
    kwargs: Any,
    end: float | None = None,
) -> Any:
    """Runs `call`, and again if a restore or reset replaced its tables.

    A call within the request of another thread opens its own, with the same
    version, because it may outlive that request.
    """
    if _is_inside(follower):
        return call(*args, **kwargs)
    inputs: list[Any] | None = _fingerprint((args, kwargs))
    while True:
        request = follower.open(end)
        try:
            succeeded = False
            try:
                result = call(*args, **kwargs)
                succeeded = True
            finally:
                follower.finish(request, succeeded)
            return result
        except NotFound:
            is_repeatable = inputs == _fingerprint((args, kwargs))
            if not (follower.recover(request) and is_repeatable):
                raise
            inputs = None
            end = request.end


@eager
def _is_inside(follower: Follower) -> bool:
    request = follower.context.get()
    return request is not None and request.thread == get_ident()


@eager
def _fingerprint(inputs: Any) -> list[Any]:
    """Two results are equal only if the inputs have certainly not changed."""
    return [_state_of(leaf) for leaf in private.tree_leaves(inputs)]


def _state_of(leaf: Any) -> Any:
    if isinstance(leaf, Tensor) and not leaf.is_inference():
        return id(leaf), private.version(leaf)
    # An inference tensor does not count its changes.
    if type(leaf) is Tensor and leaf.is_cpu and leaf.numel() <= _COMPARED_MAX:
        with contextlib.suppress(TypeError, RuntimeError):  # NumPy lacks it
            return leaf.shape, leaf.numpy().tobytes()
    return leaf if isinstance(leaf, numbers.Number | str | None) else object()


def _has(module: nn.Module, classes: Any) -> bool:
    return any(isinstance(x, classes) for x in module.modules())
