"""Turns the options of tables and tensors into the specs of `_core`."""

from __future__ import annotations

import math
from typing import Any

from paramo.calls.arguments import _choice, _count
from paramo.errors import InvalidArgument
from paramo.rules import SGD, Initializer, Rule, Schedule, Zeros

_NON_FINITE = {"reject": 0, "skip-row": 1, "clip": 2}
_SCHEDULES = {"constant": 0, "step": 1, "cosine": 2}
_DURABILITY = {"logged": 0, "replicated": 1, "synced": 2}
_DIM_AUTO = 2**32 - 1  # kTensorDimAuto
_DIM_MAX = 65536


def table_spec(name: str, dim: int, *, rule: Rule | None,
               init: Initializer | None, seed: int, clip_value: float,
               clip_norm: float, non_finite: str, clip: float,
               durability: str, codec: str, memory_budget: int,
               admit_after: int, expire_after: float,
               schedule: Schedule | None, storage: str,
               max_rows: int) -> dict[str, Any]:
    """The arguments are those of `Cluster.table`."""
    spec = _spec(name, rule, init)
    spec.update(
        dim=_count(dim, "dim"), seed=seed, clip_value=clip_value,
        clip_norm=clip_norm, non_finite_clip=clip,
        non_finite=_choice(non_finite, "non_finite", _NON_FINITE),
        durability=_choice(durability, "durability", _DURABILITY),
        codec=codec, memory_budget=_count(memory_budget, "memory_budget",
                                          least=0, below=2**64))
    spec.update(checked_limits(admit_after=admit_after, max_rows=max_rows,
                               expire_after=expire_after),
                storage=str(storage))
    if schedule is not None:
        if not isinstance(schedule, Schedule):
            raise InvalidArgument(f"schedule is {schedule!r}",
                                  hint="pass paramo.Schedule(warmup=100)")
        spec.update(schedule=_choice(schedule.kind, "kind", _SCHEDULES),
                    warmup=_count(schedule.warmup, "warmup", 0, 2**64),
                    period=_count(schedule.period, "period", 0, 2**64),
                    decay=float(schedule.decay), floor=float(schedule.floor))
    return spec


def tensor_spec(name: str, shape: tuple[int, ...], rule: Rule | None,
                durability: str, codec: str,
                block: int | str | None) -> dict[str, Any]:
    return _spec(name, rule, None) | {
        "shape": list(shape) or [1], "seed": 1, "codec": codec,
        "dim": _block_dim(block),
        "durability": _choice(durability, "durability", _DURABILITY)}


def widen_new_blocks(specs: list[dict[str, Any]], stored: set[str]) -> None:
    """Gives new tensors the widest derived blocks, which compress best."""
    for spec in specs:
        if spec["dim"] == _DIM_AUTO and spec["name"] not in stored:
            spec["dim"] = 0


def checked_limits(**limits: Any) -> dict[str, int]:
    """Validates any of admit_after, expire_after, max_rows, memory_budget."""
    seconds = limits.get("expire_after")
    if isinstance(seconds, float) and 0 <= seconds < math.inf:
        limits["expire_after"] = math.ceil(seconds)
    ends = {"max_rows": 2**63, "memory_budget": 2**64}
    return {key: _count(value, key, least=int(key == "admit_after"),
                        below=ends.get(key, 2**31))
            for key, value in limits.items()}


def _block_dim(block: int | str | None) -> int:
    if block in (None, "auto"):
        return _DIM_AUTO
    if type(block) is not int or not 1 <= block <= _DIM_MAX:
        raise InvalidArgument(f"block is {block!r}",
                              hint=f'pass "auto" or an int, 1 to {_DIM_MAX}')
    return block


def _spec(name: str, rule: Rule | None,
          init: Initializer | None) -> dict[str, Any]:
    rule = SGD() if rule is None else rule
    init = Zeros() if init is None else init
    for value, kind, what in ((rule, Rule, "rule"),
                              (init, Initializer, "init")):
        if not isinstance(value, kind):
            raise InvalidArgument(
                f"{what} is {value!r}", action=f"create table {name}",
                table=name, hint="paramo.Adagrad(lr=0.05), say"
                if kind is Rule else "paramo.Uniform(0.01), say")
    return {"name": name, "rule": rule.name, "rule_params": rule.params(),
            **init.spec()}
