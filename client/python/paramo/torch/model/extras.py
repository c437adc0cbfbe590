"""The objects that a program passes as `scheduler=`, `scaler=` and `state=`."""

from __future__ import annotations

import contextlib
import copyreg
import pickle
from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeVar

from torch.optim.lr_scheduler import LRScheduler, ReduceLROnPlateau

from paramo.torch.messages import invalid
from paramo.torch.model.values import decode, encode
from paramo.torch.private import HAS_STEPPED, STEP_REPORTS, chained_schedulers
from paramo.torch.step.accelerated import plain_scheduler

Step = TypeVar("Step", bound=Callable[..., Any])

# The optimizer that each attached scheduler had, by the scheduler's id.
_wrapped: dict[int, Any] = {}


def by_argument(scheduler: Any, scaler: Any, state: Any) -> dict[str, Any]:
    """Checks the objects. `state=` is one object or several."""
    given = {"scheduler": scheduler, "scaler": scaler}
    for index, extra in enumerate(
        [state] if hasattr(state, "state_dict") else state
    ):
        given[f"state[{index}]"] = extra
    found = {k: plain_scheduler(x) for k, x in given.items() if x is not None}
    for extra in found.values():
        _check(extra)
    return found


def _check(extra: Any) -> None:
    """Fails now rather than when a worker joins, perhaps hours later."""
    name = type(extra).__name__
    if not (hasattr(extra, "state_dict") and hasattr(extra, "load_state_dict")):
        raise invalid(
            f"a {name} lacks state_dict or load_state_dict",
            "pass such objects in scheduler=, scaler= and state=",
        )
    try:
        decode(encode(extra.state_dict()))
    except (pickle.PickleError, AttributeError, TypeError) as error:
        raise invalid(
            f"the state_dict of {name} cannot be sent to other workers",
            "keep only tensors, numbers, strings, lists and dicts in it",
        ) from error


def is_scheduler(extra: Any, argument: str = "") -> bool:
    """Any object is one if its `argument` in `by_argument` says so."""
    if argument == "scheduler":
        return True
    return isinstance(extra, LRScheduler) or hasattr(extra, "last_epoch")


def count_of(extra: Any) -> int | None:
    """Returns a scheduler's `last_epoch`, or None if it has no such count.
    The members of a `ChainedScheduler` advance together."""
    if members := chained_schedulers(extra):
        return count_of(members[0])
    return getattr(extra, "last_epoch", None)


def can_step(extra: Any) -> bool:
    """Whether it is a scheduler whose `step` needs no metric."""
    return is_scheduler(extra) and not isinstance(extra, ReduceLROnPlateau)


def step_to(scheduler: Any, count: int) -> None:
    """Steps a scheduler in place of the script, up to this count."""
    if hasattr(scheduler, "optimizer"):  # or the scheduler warns
        vars(scheduler.optimizer)[HAS_STEPPED] = True
    for _ in range(count - (count_of(scheduler) or 0)):
        scheduler.step()


def rates_of(groups: Iterable[dict[str, Any]]) -> list[float]:
    return [float(group.get("lr") or 0) for group in groups]


def with_own_options(own: Any, saved: Any) -> Any:
    """Returns a saved state in which all optimizers have the script's groups.

    `own` is the state with which the script begins.
    """
    if not (isinstance(own, dict) and isinstance(saved, dict)):
        return saved
    if not {"state", "param_groups"} <= own.keys() & saved.keys():
        return {k: with_own_options(own.get(k), x) for k, x in saved.items()}
    pairs = zip(own["param_groups"], saved["param_groups"], strict=False)
    groups = [given | {"params": x["params"]} for given, x in pairs]
    held = {key for group in groups for key in group["params"]}
    state = {key: x for key, x in saved["state"].items() if key in held}
    return saved | {"state": state, "param_groups": groups}


def reports_to_schedulers(step: Step) -> Step:
    """Marks a `step` that records its calls, as a scheduler's patch would."""
    vars(step)[STEP_REPORTS] = True
    return step


@contextlib.contextmanager
def attached(wrapper: Any, extras: Iterable[Any]) -> Iterator[None]:
    """Points the wrapped optimizer's schedulers at `wrapper`.

    Both have the same parameter groups, but Lightning refuses a scheduler whose
    optimizer is not the one that it steps.
    """
    schedulers = [
        extra
        for extra in extras
        if hasattr(extra, "last_epoch")
        and getattr(extra, "optimizer", None) is wrapper.optimizer
    ]
    for scheduler in schedulers:
        scheduler.optimizer = wrapper
        reports_to_schedulers(type(wrapper).step)  # a subclass's too
        copyreg.dispatch_table.setdefault(type(scheduler), _reduce_scheduler)
        _wrapped[id(scheduler)] = wrapper.optimizer
    try:
        yield
    finally:
        for scheduler in schedulers:
            scheduler.optimizer = wrapper.optimizer
            _wrapped.pop(id(scheduler), None)


def _reduce_scheduler(scheduler: Any) -> Any:
    """Pickles and copies an attached scheduler with the wrapped optimizer,
    because the wrapper cannot be pickled."""
    if (optimizer := _wrapped.get(id(scheduler))) is not None:
        state = vars(scheduler) | {"optimizer": optimizer}
        scheduler = object.__new__(type(scheduler))
        vars(scheduler).update(state)
    return scheduler.__reduce_ex__(2)
