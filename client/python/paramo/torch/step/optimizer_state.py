"""Saves and loads the state of a `DistributedOptimizer`."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

import torch

from paramo.torch import callers
from paramo.torch.messages import RESET_MOMENTS, invalid, warn
from paramo.torch.step.pipeline import Pipeline
from paramo.torch.table import templates, translate
from paramo.torch.table import moments as table_moments
from paramo.torch.table.rows import by_handle
from paramo.torch.team import team_of


class AbsentState(defaultdict[Any, Any]):
    """`optimizer.state`: it is empty, and reports each use.

    It is true, because `torch.distributed.checkpoint` would otherwise take a
    step to create the moments.
    """

    def __init__(self, optimizer: torch.optim.Optimizer) -> None:
        super().__init__(dict)
        self._optimizer = optimizer

    def _report(self) -> None:
        if not callers.state_setter().get("optim_state_dict") and any(
            translate.rule_of(self._optimizer, group).name != "sgd"
            for group in self._optimizer.param_groups
        ):
            warn(
                "optimizer.state is empty, because the servers have the "
                f"moments. Read them with state_dict(); {RESET_MOMENTS}"
            )

    def __bool__(self) -> bool:
        return True

    def __reduce__(self) -> Any:
        return defaultdict, (dict,)

    def __getattribute__(self, name: str) -> Any:
        if not name.startswith("_"):
            self._report()
        return super().__getattribute__(name)

    def __missing__(self, key: Any) -> dict[str, Any]:
        self._report()
        return {}

    def __setitem__(self, key: Any, value: Any) -> None:
        self._report()

    def __iter__(self) -> Any:
        self._report()
        return iter(())


def save(pipeline: Pipeline) -> dict[str, Any]:
    """Returns PyTorch's format, with further keys where that has no place."""
    dense, tables = pipeline.dense, pipeline.tables
    pipeline.steps.drain()
    tables.bind()
    # torch.distributed.checkpoint drops those keys.
    plain = callers.in_distributed_checkpoint()
    saved: dict[str, Any] = {"state": {}, "param_groups": []}
    moments = dense.moments() if dense else {}
    first, table_numbers = 0, []
    for group in pipeline.optimizer.param_groups:
        listed = group["params"] if plain else tables.given(group)
        for index, parameter in enumerate(listed, first):
            if rows := by_handle.get(id(parameter)):
                table_numbers.append(index)
                state = (
                    table_moments.save_in_fixed_keys(rows)
                    if plain
                    else table_moments.save(rows)
                )
            elif parameter in moments:
                state = moments[parameter]
            else:
                state = pipeline.optimizer.state.get(parameter, {})
                if plain:
                    state = dict(state)
                    templates.mark_optional(state.values())
            if state or plain:
                saved["state"][index] = state
        saved["param_groups"].append(
            {**group, "params": list(range(first, first + len(listed)))}
        )
        first += len(listed)
    if not plain:
        templates.mark_optimizer(saved, table_numbers)
    if others := [
        rows for rows in tables.adopted if rows.spec.unscaled or not plain
    ]:
        saved["tables"] = {
            rows.name: table_moments.save(rows) for rows in others
        }
    if compressed := dense.compressed() if dense else {}:
        saved["residuals"] = {
            "rank": team_of(pipeline.cluster).rank,
            "values": {
                index: remote.residual() for index, remote in compressed.items()
            },
        }
    if plain and (others or compressed):
        warn(
            "get_state_dict omits the residuals of compress= and the moments "
            "of EmbeddingBags with scaler=; save optimizer.state_dict()"
        )
    return saved


def states_by_key(state_dict: dict[str, Any]) -> dict[Any, dict[str, Any]]:
    """`torch.distributed.checkpoint` can turn the key 0 into "0"."""
    states = {key: dict(x) for key, x in state_dict["state"].items()}
    for group in state_dict["param_groups"]:
        for key in group["params"]:
            if isinstance(key, int) and str(key) in states:
                states[key] = states.get(key, {}) | states.pop(str(key))
    return states


def load(pipeline: Pipeline, state_dict: Any, takes_moments: bool) -> None:
    """Accepts both forms of `save`, and the wrapped optimizer's own."""
    dense, tables = pipeline.dense, pipeline.tables
    groups, saved = pipeline.optimizer.param_groups, state_dict["param_groups"]
    sizes = [len(group["params"]) for group in saved]
    listed = [group["params"] for group in groups]
    if sizes != list(map(len, listed)):
        listed = list(map(tables.given, groups))
    if sizes != list(map(len, listed)):
        raise invalid(
            "the saved parameter groups have other sizes",
            "build the optimizer as it was when it was saved",
        )
    for group, options in zip(groups, saved, strict=True):
        group.update(options, params=group["params"])
    if not takes_moments:
        return
    states, dense_states = states_by_key(state_dict), []
    for options, parameters in zip(saved, listed, strict=True):
        for key, parameter in zip(options["params"], parameters, strict=True):
            state = states.get(key, {})
            if rows := by_handle.get(id(parameter)):
                table_moments.load(rows, state)
            elif dense and (remote := dense.remotes.get(parameter)):
                dense_states.append((remote, state))
            else:
                pipeline.optimizer.state[parameter] = state
    if dense_states:
        dense.upload_moments(dense_states)
    others = state_dict.get("tables", {})
    names = [rows.name for rows in tables.adopted]
    if len(names) == len(others) and others.keys().isdisjoint(names):
        names = list(others)  # the run was saved under another name
    for rows, name in zip(tables.adopted, names, strict=True):
        if name in others:
            table_moments.load(rows, others[name])
    if unused := others.keys() - names:
        warn(f"the saved moments of {', '.join(sorted(unused))} match no table")
    # If all workers load one checkpoint, its residuals must count once.
    residuals = state_dict.get("residuals", {"rank": None, "values": {}})
    own = team_of(pipeline.cluster).rank in (None, residuals["rank"] or 0)
    for index, remote in dense.compressed().items() if dense else ():
        remote.set_residual(residuals["values"].get(index) if own else None)
