"""Lets each request see its own tensors in the attributes of one module.

As in `torch.nn.utils.parametrize`, a module gets a subclass with properties.
They cover its parameters and buffers, and the other attributes that refer to
those, such as the list that an `nn.LSTM` keeps.
"""

from __future__ import annotations

import types
import weakref
from collections.abc import Callable, Collection
from typing import Any

import torch
from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.serving.source import eager

# Values that replace those of the modules, by the module's id and the name.
Attributes = dict[tuple[int, str], Any]
# It is weak because a class may refer to its module, as with `parametrize`.
_classes = weakref.WeakValueDictionary[tuple[int, frozenset[str]], Any]()


class Redirection:
    """Redirects the modules that refer to one of the `tensors`.

    Args:
        current: returns the caller's replacements, which are usually none.
        with_state: the modules that have an extra state. All their own
            attributes are redirected, because any of them may hold that state.
    """

    def __init__(
        self,
        model: nn.Module,
        tensors: Collection[Tensor],
        current: Callable[[], Attributes],
        with_state: Collection[nn.Module],
    ) -> None:
        ids = {id(x) for x in tensors}
        self._names: dict[nn.Module, frozenset[str]] = {}
        inherited = {*vars(nn.Module()), "_resolver", "forward"}
        self._state = {x: vars(x).keys() - inherited for x in with_state}
        for module in model.modules():
            names = _referring_attributes(module, ids)
            if names := names.union(self._state.get(module, ())):
                self._names[module] = names = names | set(private.TENSOR_DICTS)
                plain = vars(type(module)).get("_plain", type(module))
                module.__class__ = _redirected(plain, names)
                vars(module)["_resolver"] = _Resolver(module, current)

    def replace(self, memo: dict[int, Any]) -> Attributes:
        """Returns attributes with other tensors, given by the ids of the own.

        It adds the copies of the containers to `memo`, and those of the
        tensors in an extra state.
        """
        for module, names in self._state.items():
            for x in private.tree_leaves([vars(module).get(k) for k in names]):
                if isinstance(x, Tensor) and id(x) not in memo:
                    memo[id(x)] = x.detach().clone()
        return {
            (id(module), name): _replace(vars(module).get(name), memo)
            for module, names in self._names.items()
            for name in names
        }


class _Resolver(types.ModuleType):
    """Has the attributes of a module as the caller sees them.

    `torch.compile` does not trace the attribute access of a Python module, but
    repeats it in each call. One graph therefore serves all versions.
    """

    def __init__(
        self, module: nn.Module, current: Callable[[], Attributes]
    ) -> None:
        super().__init__("paramo_attached")
        self.own = vars(module)
        self.owner = id(module)
        self.current = current

    def read(self, name: str) -> Any:
        if replaced := self.current():
            return replaced[self.owner, name]
        return self.own[name]

    @eager
    def write(self, name: str, value: Any) -> None:
        if replaced := self.current():
            replaced[self.owner, name] = value
        else:
            self.own[name] = value

    @eager
    def __getattr__(self, name: str) -> Any:
        if name not in self.own:
            raise AttributeError(name)
        return self.read(name)

    def __deepcopy__(self, memo: Any) -> None:
        """A copy of the module follows no versions."""


def _redirected(plain: Any, names: frozenset[str]) -> Any:
    if (found := _classes.get((id(plain), names))) is None:
        found = _classes[id(plain), names] = _subclass(plain, names)
    return found


def _subclass(plain: Any, names: frozenset[str]) -> Any:
    """Returns the subclass. Copies and pickles have the class `plain`."""

    class Redirected(plain):  # type: ignore[misc]
        _plain = plain
        _resolver = None
        __jit_unused_properties__ = [
            *getattr(plain, "__jit_unused_properties__", ()),
            *names,
        ]

        def __getattr__(self, name: str) -> Any:
            if self._resolver is not None:
                if name in (parameters := self._parameters):
                    return parameters[name]
                if name in (buffers := self._buffers):
                    return buffers[name]
                # The inherited method reads the module's own dicts, and
                # `torch.compile` would expect those to stay the ones above.
                if plain.__getattr__ is nn.Module.__getattr__:
                    if name in self._modules:
                        return self._modules[name]
                    raise AttributeError(
                        f"'{plain.__name__}' object has no attribute '{name}'"
                    )
            return super().__getattr__(name)

        def __setattr__(self, name: str, value: Any) -> None:
            if self._resolver is not None:
                _count_write(
                    self._parameters.get(name), self._buffers.get(name)
                )
            super().__setattr__(name, value)

        def __reduce_ex__(self, protocol: Any) -> Any:
            other = object.__new__(plain)
            vars(other).update(vars(self))
            vars(other).update({x: getattr(self, x) for x in names})
            vars(other).pop("_resolver", None)
            create, arguments, *state = other.__reduce_ex__(protocol)
            # Pickle refuses the usual function for another class.
            return _new if arguments == (plain,) else create, arguments, *state

        def _apply(self, *args: Any, **kwargs: Any) -> Any:
            """`to` converts the module's own tensors, even during a switch."""
            resolver = self.__dict__.pop("_resolver", None)
            try:
                _count_write(*self._buffers.values())
                return super()._apply(*args, **kwargs)
            finally:
                self.__dict__["_resolver"] = resolver

        def _update_flat_weights(self) -> None:
            """An RNN would rebuild its list whenever requests take turns."""
            if not (self._resolver and self._resolver.current()):
                super()._update_flat_weights()

    for name in names:
        setattr(Redirected, name, _property(name))
    for name in "__name__", "__qualname__", "__module__":
        setattr(Redirected, name, getattr(plain, name))
    if later := getattr(plain, "cls_to_become", None):  # of a lazy module
        Redirected.cls_to_become = _redirected(later, names)
    return Redirected


def _count_write(*replaced: Tensor | None) -> None:
    """Marks tensors that leave the module for good, unlike in a temporary swap
    by `functional_call` or `torch.export`."""
    for tensor in replaced:
        if tensor is not None and not torch.compiler.is_dynamo_compiling():
            if not tensor.is_inference():
                torch.autograd.graph.increment_version(tensor)


def _new(plain: type[nn.Module]) -> nn.Module:
    return plain.__new__(plain)


def _property(name: str) -> property:
    def read(module: Any) -> Any:
        if (resolver := module._resolver) is None:
            return vars(module)[name]
        if torch.compiler.is_dynamo_compiling():
            return getattr(resolver, name)
        return resolver.read(name)

    def write(module: Any, value: Any) -> None:
        if module._resolver is None:
            vars(module)[name] = value
        else:
            module._resolver.write(name, value)

    return property(read, write)


def _referring_attributes(module: nn.Module, ids: set[int]) -> frozenset[str]:
    """A hook such as that of `weight_norm` derives a tensor in each call."""
    derives = private.has_hooks(module)
    return frozenset(
        name
        for name, value in vars(module).items()
        if any(id(x) in ids for x in private.tree_leaves(value))
        or (derives and isinstance(value, Tensor))
    )


def _replace(value: Any, memo: dict[int, Any]) -> Any:
    other = private.tree_map_only(Tensor, lambda x: memo.get(id(x), x), value)
    if isinstance(value, dict):
        memo[id(value)] = other
    return other
