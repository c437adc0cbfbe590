"""Decides how a worker changes the ledger. It makes no request."""

from __future__ import annotations

from typing import Any

from paramo.torch.data.ledger import Ledger
from paramo.torch.data.sampler import examples_trained
from paramo.torch.data.source import Source, Turn
from paramo.torch.messages import invalid


def plan(source: Source, adapts: bool, ledger: Ledger, turn: Turn) -> None:
    """Gives out the lanes of `source`, which replaces other data if it may."""
    if ledger.epoch > turn.epoch:
        return
    if turn.starts_anew and ledger.kind != "stream":
        _discard_progress(source, ledger, turn)
    if ledger.data != source.data:
        is_loader = ledger.data.get("kind") == "loader"
        has_begun = any(x.offset or not is_loader for x in ledger.lanes)
        if ledger.cursor or has_begun:
            change = f"from {_name(ledger.data)} to {_name(source.data)}"
            owners = {lane.owner for lane in ledger.lanes}
            if owners - {None, turn.roster.me} or not adapts:
                raise invalid(
                    f"the data has changed in epoch {ledger.epoch}, {change}",
                    "give all workers the same data. To discard the data "
                    'position, stop them and pass existing="adapt"'
                    + " or a new run="
                    * (ledger.data["kind"] != "stream"),
                )
            notice = f"paramo: the data position starts anew, {change}"
            print(notice, flush=True)
        ledger.clear(ledger.epoch)
        ledger.data = source.data
    source.plan(ledger, turn)


def _discard_progress(source: Source, ledger: Ledger, turn: Turn) -> None:
    """A worker's own loader restarts only its own lane, in `Source.plan`."""
    if ledger.kind == source.data["kind"] == "loader":
        return
    if len(turn.roster.members) > 1 and (ledger.cursor or ledger.lanes):
        raise invalid(
            f"the workers have not finished epoch {ledger.epoch}, and this "
            "loop has another data set than the last one",
            "pass the same data set object until a loop has run to its end",
        )
    ledger.clear(ledger.epoch)


def describe(ledger: Ledger) -> dict[str, Any]:
    """Returns the result of an optimizer's `position`."""
    found: dict[str, Any] = {"epoch": ledger.epoch}
    if (kind := ledger.data.get("kind")) == "dataset":
        found["examples"] = examples_trained(ledger)
    elif kind == "stream":
        found["offsets"] = {x.key: x.offset for x in ledger.lanes}
    elif kind == "loader":
        found["batches"] = {x.key[0]: x.offset for x in ledger.lanes}
    return found


def _name(data: dict[str, Any]) -> str:
    if data["kind"] != "dataset":
        return f"a {data['kind']}"
    order = "in order" if data["seed"] is None else f"with seed {data['seed']}"
    return f"{data['examples']:,} examples {order}"
