"""Presents TorchRec's containers and wrappers as one PyTorch optimizer."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, MutableMapping
from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer

from paramo.torch.foreign import is_instance
from paramo.torch.messages import invalid
from paramo.torch.private import IN_BACKWARD
from paramo.torch.table.rules import placeholder

# The iteration and the stage of each WarmupOptimizer. As an option of group 0,
# they are saved, copied and restored together with the rate.
WARMUP = "paramo_warmup"

_KEYED = "torchrec.optim.keyed"
_ADDED_GROUP = "a group was added to a CombinedOptimizer"
_ADD_EARLIER = "add it to one of its members before distribute"


class Combined(Optimizer):
    """Shares its members' groups and state, so schedulers keep working.

    Its `state_dict` has PyTorch's format, and `step` is that of `outer`.

    Attributes:
        members: the PyTorch optimizers in `outer`.
        clipped: the parameters whose gradients `step` clips.
    """

    def __init__(self, outer: Optimizer) -> None:
        parts = list(_walk(outer))
        members = [x for x in parts if _children(x) is None]
        super().__init__([g for x in members for g in x.param_groups], {})
        self._outer = outer
        self.members: list[Optimizer] = members
        self._warmups = list(filter(_is_warmup, parts))
        vars(self)["state"] = _MemberState(members, self._warmups)
        self.clipped: set[Tensor] = set()
        for clipper in filter(_is_clipper, parts):
            # A table keeps the gradient that its in-backward optimizer would
            # have consumed by now.
            own = clipper._replicate_params
            own[:] = [p for p in own if not vars(p).get(IN_BACKWARD)]
            self.clipped.update(own * (clipper._clipping.value != "none"))
        for warmup in self._warmups:
            for group in warmup.param_groups * (warmup._lr_param == "lr"):
                group.setdefault("initial_lr", warmup._lr)
        self._read_warmups()

    def member(self, group: dict[str, Any]) -> Optimizer:
        """Returns the optimizer that a group came from."""
        for optimizer in self.members:
            if any(own is group for own in optimizer.param_groups):
                return optimizer
        raise invalid(_ADDED_GROUP, _ADD_EARLIER)

    def step(self, closure: Any = None) -> Any:
        self._write_warmups()
        result = self._outer.step(closure)
        self._read_warmups()
        return result

    def add_param_group(self, param_group: dict[str, Any]) -> None:
        if hasattr(self, "members"):
            raise invalid(_ADDED_GROUP, _ADD_EARLIER)
        super().add_param_group(param_group)

    def __setstate__(self, state: dict[str, Any]) -> None:
        """`load_state_dict` would replace what the members share."""
        if not hasattr(self, "members"):
            return super().__setstate__(state)
        loaded = state["param_groups"]
        for group, options in zip(self.param_groups, loaded, strict=True):
            group.update(options)
        self.state.clear()
        self.state.update(state["state"])
        self._write_warmups()
        for warmup in self._warmups:
            warmup.post_load_state_dict()  # sets the rate

    def _read_warmups(self) -> None:
        if self._warmups:
            progress = [x._get_warmup_state() for x in self._warmups]
            self.param_groups[0][WARMUP] = tuple(progress)

    def _write_warmups(self) -> None:
        progress = self.param_groups[0].get(WARMUP, ())
        for warmup, own in zip(self._warmups, progress, strict=False):
            values = torch.tensor(own, device="cpu")
            warmup.state[warmup._warmup_param] = {"warmup": values}


class _MemberState(MutableMapping[Any, Any]):
    """The members' moments, without the entries of the warm-ups among them."""

    def __init__(self, members: list[Optimizer], warmups: list[Any]) -> None:
        self._members = members
        self._hidden = {x._warmup_param for x in warmups}
        self._owners = {
            p: x for x in members for g in x.param_groups for p in g["params"]
        }

    def __getitem__(self, key: Any) -> Any:
        if key not in (state := self._state_of(key)):
            raise KeyError(key)
        return state[key]

    def __setitem__(self, key: Any, value: Any) -> None:
        self._state_of(key)[key] = value

    def __delitem__(self, key: Any) -> None:
        del self._state_of(key)[key]

    def __iter__(self) -> Iterator[Any]:
        keys = (key for x in self._members for key in x.state)
        return (key for key in keys if key not in self._hidden)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def _state_of(self, key: Any) -> Any:
        return self._owners.get(key, self._members[0]).state


def unwrap(optimizer: Optimizer, dense: str) -> Optimizer:
    """Replaces TorchRec's optimizers, for the placement `dense`.

    Raises:
        InvalidArgument: the placement cannot run one of its wrappers.
    """
    parts = list(_walk(optimizer))
    wrappers = [x for x in parts if _is_warmup(x) or _is_clipper(x)]
    if wrappers and dense == "servers":
        raise invalid(
            f"the servers have no rule for {type(wrappers[-1]).__name__}",
            'pass dense="external" or dense="allreduce" to distribute; the '
            "workers then run this optimizer",
        )
    members = [x for x in parts if _children(x) is None]
    if not members:
        raise invalid(
            "the CombinedOptimizer is empty",
            "give it the optimizer of the dense parameters",
        )
    return Combined(optimizer) if wrappers or members[1:] else members[0]


def members_of(optimizer: Optimizer) -> list[Optimizer]:
    return optimizer.members if isinstance(optimizer, Combined) else [optimizer]


def clips(optimizer: Optimizer, parameter: Tensor) -> bool:
    return isinstance(optimizer, Combined) and parameter in optimizer.clipped


def check_unclipped(optimizer: Optimizer, tables: Iterable[Tensor]) -> None:
    """A step pushes each worker's own rows before the optimizer runs."""
    if any(clips(optimizer, weight) for weight in tables):
        raise invalid(
            "GradientClippingOptimizer holds the weight of a table",
            "wrap only the dense optimizer, and give the tables an optimizer "
            "in the backward pass or another member of a CombinedOptimizer",
        )


def _walk(optimizer: Any) -> Iterator[Any]:
    """Yields each part after the parts that it contains."""
    for child in _children(optimizer) or ():
        yield from _walk(child)
    yield placeholder.complete(optimizer)


def _children(optimizer: Any) -> list[Any] | None:
    """Returns None for an optimizer that is not a container or a wrapper."""
    kind = type(optimizer).__module__, type(optimizer).__name__
    if kind == (_KEYED, "CombinedOptimizer"):
        return [part for _, part in optimizer.optimizers]
    is_wrapper = _is_warmup(optimizer) or _is_clipper(optimizer)
    if is_wrapper or kind == (_KEYED, "KeyedOptimizerWrapper"):
        return [optimizer._optimizer]
    if is_instance(optimizer, _KEYED, "OptimizerWrapper"):
        raise invalid(
            f"the state of a {kind[1]} cannot be saved",
            "of TorchRec's wrappers, keep only GradientClippingOptimizer and "
            "WarmupOptimizer",
        )
    return None


def _is_warmup(optimizer: Any) -> bool:
    return is_instance(optimizer, "torchrec.optim.warmup", "WarmupOptimizer")


def _is_clipper(optimizer: Any) -> bool:
    module = "torchrec.optim.clipping"
    return is_instance(optimizer, module, "GradientClippingOptimizer")
