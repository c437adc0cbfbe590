"""Production has exactly the days that a simple model predicts.

The steps are drawn from a seed. Each export of a day has an item of its own,
so the scores of production show which exports it has learned.
"""

import dataclasses
import random
from pathlib import Path
from typing import Any, NamedTuple

import pandas as pd
import pytest
from commands import release_test
from commands.days_test import make_rows, write_job
from commands.release_test import NOT_PROMOTED, day, worker
from support.worker_runs import predict

import paramo

faults = release_test.faults

STEPS = 40
KILL_POINTS = [
    "worker.push.before",
    "worker.day.trained",
    "client.publish.registered",
    "client.alias.checked",
    "client.alias.committed",
]


class Export(NamedTuple):
    day: int
    correction: int = 0

    @property
    def item(self) -> str:
        return f"export-{self.day}-{self.correction}"


Days = tuple[Export, ...]


@dataclasses.dataclass
class Model:
    """Attributes:
    stack: the versions to which production can roll back, and then its own.
    causes: for each rolled-back export, the earliest that left with it.
    """

    versions: dict[int, Days] = dataclasses.field(default_factory=dict)
    stack: list[int] = dataclasses.field(default_factory=list)
    causes: dict[Export, Export] = dataclasses.field(default_factory=dict)
    rolling_back: list[Export] = dataclasses.field(default_factory=list)

    @property
    def days(self) -> Days:
        return self.versions[self.stack[-1]] if self.stack else ()

    def refuses(self, export: Export, is_accepted: bool) -> bool:
        has_name = any(x.day == export.day for x in self.days)
        return has_name or (export in self.causes and not is_accepted)

    def needs_consent(self, number: int) -> bool:
        old, new = set(self.days), set(self.versions[number])
        return bool(old - new or (new - old) & self.causes.keys())

    def move(self, stack: list[int], is_rollback: bool) -> None:
        before, self.stack = self.days, stack
        gone = [x for x in before if x not in self.days]
        added = [] if is_rollback else [x for x in self.days if x not in before]
        for export, cause in list(self.causes.items()):
            is_corrected = any(x.day == cause.day and x != cause for x in added)
            if export in self.days or (is_corrected and export != cause):
                del self.causes[export]
        # If the earliest day is back, the next one may be the bad one.
        heirs: dict[Export, Export] = {}
        for export, cause in self.causes.items():
            if cause not in self.causes:
                self.causes[export] = heirs.setdefault(cause, export)
        kept = [x for x in self.rolling_back if x in self.causes]
        group = [] if added else gone + (kept if is_rollback else [])
        for export in group:
            self.causes.pop(export, None)
            self.causes[export] = group[0]
        self.rolling_back = group if is_rollback else []


class Operator:
    """Takes each step in the product and in the model."""

    def __init__(self, name: str, seed: int, faults: Any) -> None:
        self.name, self.faults = name, faults
        self.random = random.Random(seed)
        self.store = paramo.Versions(name, "versions")
        self.model = Model()
        self.exports: list[Export] = []

    def new_export(self, number: int) -> Export:
        export = Export(number, sum(x.day == number for x in self.exports))
        self.exports.append(export)
        return export

    def next_day(self) -> None:
        export = self.new_export(len(self.exports))
        self.run(export, is_strict=self.random.random() < 0.3)

    def correct(self) -> None:
        wrong = list(self.model.causes.values()) or self.exports
        self.run(self.new_export(self.random.choice(wrong).day))

    def repeat(self) -> None:
        self.run(self.random.choice(self.exports[-6:]))

    def accept(self) -> None:
        export = self.random.choice(self.exports)
        self.run(export, is_strict=True, is_accepted=True)

    def kill(self) -> None:
        export = self.new_export(len(self.exports))
        point = self.random.choice(KILL_POINTS)
        self.prepare(export, is_strict=False)
        with self.faults.hold(point) as hold, worker(f"--day={export.day}"):
            hold.kill()
        self.note_run(export, is_promoted=point == "client.alias.committed")

    def roll_back(self) -> None:
        for _ in range(self.random.randint(1, 2)):
            if len(self.model.stack) > 1:
                self.store.rollback()
                self.model.move(self.model.stack[:-1], is_rollback=True)

    def force(self) -> None:
        number = self.random.choice(list(self.model.versions)[-5:])
        if self.model.needs_consent(number):
            with pytest.raises(paramo.FailedPrecondition, match="change-days"):
                self.store.promote(number, force=True)
            if self.random.random() < 0.5:
                return
            self.store.promote(number, force=True, change_days=True)
        else:
            self.store.promote(number, force=True)
        if number != self.model.stack[-1]:
            self.model.move([*self.model.stack, number], is_rollback=False)

    def prepare(self, export: Export, is_strict: bool) -> None:
        """The gate of a strict job refuses every version."""
        write_job(self.name, gate={"max_loss": 0} if is_strict else {})
        rows = make_rows(100 * export.day + export.correction, count=1000)
        marked = rows[:20].assign(item=export.item, click=1)
        pd.concat([rows, marked]).to_csv("today.csv", index=False)

    def run(
        self, export: Export, is_strict: bool = False, is_accepted: bool = False
    ) -> None:
        self.prepare(export, is_strict)
        is_done = export in self.model.days
        is_promoted = not self.model.refuses(export, is_accepted) and (
            is_accepted or not is_strict
        )
        flags = [f"--day={export.day}", f"--accept={export.day}"]
        status = 0 if is_done or is_promoted else NOT_PROMOTED
        day(*flags[: 1 + is_accepted], status=status)
        self.note_run(export, is_promoted)

    def note_run(self, export: Export, is_promoted: bool) -> None:
        model, days = self.model, (*self.model.days, export)
        for version in self.store.list():
            model.versions.setdefault(version.number, days)
        if is_promoted:
            number = self.store.get("production").number
            assert model.versions[number] == days
            model.move([*model.stack, number], is_rollback=False)

    def check(self) -> None:
        expected = self.model.days
        assert self.store.days("production") == [str(x.day) for x in expected]
        items = ["unknown", *(x.item for x in self.exports)]
        rows = "".join(f"2,{x}\n" for x in items)
        Path("items.csv").write_text("price,item\n" + rows)
        unknown, *scores = predict(
            "items.csv", "--model", self.name, "--store=versions"
        )
        pairs = zip(self.exports, scores, strict=True)
        assert {x for x, score in pairs if score != unknown} == set(expected)


@pytest.mark.leases_expire
@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(x, marks=pytest.mark.soak) for x in range(2, 7))]
)
def test_production_has_the_days_of_a_simple_model(name, faults, seed):
    operator = Operator(name, seed, faults)
    operator.run(operator.new_export(0))
    weights = {
        operator.next_day: 5,
        operator.repeat: 4,
        operator.correct: 2,
        operator.roll_back: 2,
        operator.force: 2,
        operator.accept: 1,
        operator.kill: 1,
    }
    steps = [step for step, count in weights.items() for _ in range(count)]
    for number in range(STEPS):
        if number % len(steps) == 0:
            operator.random.shuffle(steps)
        step = steps[number % len(steps)]
        print(number, step.__name__, operator.model)
        step()
        operator.check()
