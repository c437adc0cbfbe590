"""Keeps the dense layers' training state while the run is stopped."""

from __future__ import annotations

import functools
import zlib
from typing import Any

from torch import Tensor
from torch.optim import SGD, Optimizer

from paramo.torch.external.team import RankTeam
from paramo.torch.model import sharded_state
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.parts import Parts
from paramo.torch.model.values import decode, encode
from paramo.torch.run.extras import Extras
from paramo.torch.run.facts import Saved
from paramo.torch.run.state import RunState
from paramo.torch.table.rules import combined
from paramo.torch.tensor import sharded

_PREFIX = "stopped/"
_HEAD = _PREFIX + "run"
_MOMENTS = _PREFIX + "moments/"
_EXTRAS = _PREFIX + "extras/"  # of the pipeline stages without the leader


class StoppedState:
    """The moments and the extras otherwise belong to the program's checkpoints,
    but the program does not choose the step at which `paramo job stop` ends it.

    The moments are stored whole, so another number of ranks can load them. All
    ranks call each method.
    """

    def __init__(
        self, state: RunState, model: BoundModel, team: RankTeam
    ) -> None:
        self._state = state
        self._model = model
        self._team = team
        self._extras = Extras(state)
        self._is_stored = False
        self._found: bytes | None = None  # the extras, from `find` to `load`

    def before_step(self) -> None:
        """A stop may come before the loop has stepped its scheduler."""
        self._extras.observe(self._state.progress.steps)

    def save(self) -> None:
        ranks = self._team.ranks
        layout = self._team.layout
        records = {}
        for name, parameter, optimizer in self._parameters():
            own = sorted(optimizer.state.get(parameter, {}).items())
            whole = {key: sharded.whole(x) for key, x in own}
            if whole and ranks.rank == layout.stage[0]:
                kind = _kind(parameter, optimizer)
                records[_MOMENTS + name] = encode((kind, whole))
        steps = self._state.progress.steps
        extras = encode(sharded_state.gather(self._extras.state(steps)))
        if layout.leader not in layout.stage:
            records[self._stage_record()] = extras
        write = self._model.store.write
        for stage in layout.stages:
            ranks.run_on(stage[0], functools.partial(write, records))
        head = encode((self._state.label, steps, extras))
        ranks.run_on(layout.leader, functools.partial(write, {_HEAD: head}))
        self._is_stored = True

    def find(self) -> Saved:
        """Describes the stored dense layers. They have moments only if this run
        was stopped at its present step."""
        store = self._model.store
        state = self._state
        if not (head := store.read([_HEAD]).get(_HEAD)):
            return Saved(has_moments=False)
        self._is_stored = True
        label, steps, extras = decode(head)
        if (label, steps) != (state.label, state.progress.steps):
            return Saved(has_moments=False)
        own = self._stage_record()
        self._found = store.read([own]).get(own) or extras
        return Saved(has_rate=self._extras.has_schedule(self._found))

    def load(self) -> None:
        """Loads the moments and the extras that `find` has reported."""
        store = self._model.store
        steps = self._state.progress.steps
        for name, parameter, optimizer in self._parameters():
            data = store.read([_MOMENTS + name]).get(_MOMENTS + name)
            kind, moments = decode(data) if data else ("", {})
            if kind == _kind(parameter, optimizer):  # the program may adapt
                optimizer.state[parameter] = {
                    key: _placed(key, x, parameter, optimizer)
                    for key, x in moments.items()
                }
        extras = self._found
        self._found = None
        self._extras.load(extras, None, steps, adapts=True)

    def discard(self) -> None:
        """Called before the dense layers are saved at another step."""

        def delete() -> None:
            store = self._model.store
            store.write(dict.fromkeys(store.names(_PREFIX)))

        if self._is_stored:
            self._is_stored = False
            self._team.ranks.run_on(self._team.layout.leader, delete)

    def has_other_optimizer(self) -> bool:
        """Whether a dense parameter trains outside the wrapped optimizer."""
        return bool(self._parameters_outside([self._state.optimizer]))

    def has_all_moments(self) -> bool:
        """Whether `state=` has all the program's other optimizers."""
        return not self._parameters_outside(self._optimizers())

    def needs_moments(self) -> bool:
        """Whether a dense parameter trains under more than plain SGD."""
        plain: list[Optimizer] = [
            x
            for x in self._optimizers()
            if isinstance(x, SGD)
            and not any(group["momentum"] for group in x.param_groups)
        ]
        return bool(self._parameters_outside(plain))

    def _optimizers(self) -> list[Optimizer]:
        extras = self._state.extras.values()
        given = (x for x in extras if isinstance(x, Optimizer))
        return [self._state.optimizer, *given]

    def _parameters_outside(self, optimizers: list[Optimizer]) -> set[Tensor]:
        groups = (x for each in optimizers for x in each.param_groups)
        inside = {x for group in groups for x in group["params"]}
        dense = Parts(self._model.module).names
        return {x for x in dense if x.requires_grad and x not in inside}

    def _stage_record(self) -> str:
        """Identifies the stage by its parameters, as the ranks may change."""
        names = " ".join(Parts(self._model.module).names.values())
        return f"{_EXTRAS}{zlib.crc32(names.encode()):08x}"

    def _parameters(self) -> list[tuple[str, Tensor, Optimizer]]:
        owners = {
            parameter: member
            for member in combined.members_of(self._state.optimizer)
            for group in member.param_groups
            for parameter in group["params"]
        }
        found = Parts(self._model.module).dense()
        return [(name, x, owners[x]) for name, x in found if x in owners]


def _kind(parameter: Tensor, owner: Optimizer) -> str:
    return f"{type(owner).__name__} {list(parameter.shape)}"


def _placed(key: str, value: Any, parameter: Tensor, owner: Optimizer) -> Any:
    """As in `Optimizer.load_state_dict`, the step usually stays on the host."""
    moves_step = owner.defaults.get("fused") or owner.defaults.get("capturable")
    if not isinstance(value, Tensor) or (key == "step" and not moves_step):
        return value
    if sharded.is_sharded(parameter) and value.shape == parameter.shape:
        return sharded.like(value, parameter)
    return value.to(parameter.device)
