"""The position of a run, as an optimizer's `state_dict` carries it."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from paramo.torch.data.ledger import Ledger

# Keys of the first parameter group; the second is for `Placement.state_dict`.
POSITION = "paramo_position"
PLACEMENT = "paramo_placement"


@dataclass
class Position:
    """Attributes:
    batch: of a plain loader in this epoch, up to the last step.
    workers: the run's `workers=` when those were counted, or 0.
    batch_size: of that loader, or 0.
    data: the ledger, if the workers keep it.
    marks: how far the dense layers on the workers have each lane, by claim.
        Minus the length of a worker's plain loader maps to 1 + its last epoch.
    """

    steps: int = 0
    epoch: int = 0
    batch: int = 0
    knows_epoch: bool = True
    workers: int = 0
    batch_size: int = 0
    data: str | None = None
    marks: dict[int, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        # JSON turns the claims into strings.
        self.marks = {int(claim): x for claim, x in self.marks.items()}

    def assign(self, other: Position) -> None:
        """A run and its placement share one object, so it changes in place."""
        vars(self).update(vars(other))

    def lengths(self) -> set[int]:
        """Returns those of the workers' loaders in which `batch` counts."""
        marks = self.marks.items()
        return {-key for key, x in marks if key < 0 and x == self.epoch + 1}

    def keep_lengths(self, lengths: Iterable[int]) -> None:
        """Replaces the result of `lengths`, and forgets earlier epochs."""
        self.marks = {key: x for key, x in self.marks.items() if key >= 0}
        self.marks |= {-length: self.epoch + 1 for length in lengths}

    def ledger(self) -> Ledger:
        """Returns `data` with all progress, and without owners."""
        ledger = Ledger.decode(self.data)
        for lane in ledger.lanes:
            lane.advance(self.marks.get(lane.claim, 0))
        return ledger.released()

    def renewed(self) -> Position:
        """Returns that with which a new run begins."""
        data = self.ledger().renewed() if self.data else None
        return Position(
            self.steps, data=data.encode() if data and data.data else None
        )

    def add_to(
        self, state_dict: dict[str, Any], ledger: Ledger
    ) -> dict[str, Any]:
        """Adds itself to an optimizer's state, where any optimizer keeps it."""
        known: tuple[Any, ...] = (self.epoch, self.batch)
        if ledger.data:
            known += (ledger.encode(),)
        elif self.batch and (lengths := self.lengths()):
            known += (None, *sorted(lengths))
        state_dict["param_groups"][0][POSITION] = (
            self.steps,
            *(known if self.knows_epoch else ()),
        )
        return state_dict

    @staticmethod
    def found_in(groups: list[dict[str, Any]]) -> Position | None:
        """Reverses `add_to`, given the parameter groups."""
        if not groups or POSITION not in groups[0]:
            return None
        fields = list(groups[0][POSITION])
        steps, *known = map(int, fields[:3])
        epoch, batch = known or (0, 0)
        data = fields[3] if len(fields) > 3 else None
        found = Position(steps, epoch, batch, bool(known), data=data)
        found.keep_lengths(map(int, fields[4:]))
        return found


def without_position(state_dict: dict[str, Any]) -> dict[str, Any]:
    groups = [
        {key: x for key, x in group.items() if key not in (POSITION, PLACEMENT)}
        for group in state_dict["param_groups"]
    ]
    return {**state_dict, "param_groups": groups}
