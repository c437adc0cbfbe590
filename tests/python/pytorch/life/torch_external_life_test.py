"""Random days of a model with dense="external", against plain PyTorch."""

import contextlib
import copy
import os
import random
import time
from typing import NamedTuple

import paramo
import pytest
from support import young_cluster

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from pytorch.fixtures.hashed_model import (  # noqa: E402
    Net,
    plain_after,
    start,
    stored_outputs,
    table_of,
)

young_clusters, address, cluster = young_cluster.FIXTURES
close = torch.testing.assert_close


class Day(NamedTuple):
    label: str
    steps: list  # all that the model has trained
    checkpoint: list
    version: int


class Days:
    """The production model trains one day after another. Trials share its
    table until they reset it or load a checkpoint."""

    def __init__(self, cluster, name, folder, seed):
        self.cluster, self.name, self.folder = cluster, name, folder
        self.random, self.days, self.undone = random.Random(seed), [], []
        self.trials, self.versions = {}, {}
        self.readers = contextlib.ExitStack()

    def run(self, actions):
        with self.readers:
            for name in ["day", *actions]:
                print(name)
                getattr(self, name)()
                self.check()

    def check(self):
        expected = {self.name: self.days[-1].steps} | self.trials
        for name, steps in expected.items():
            close(
                stored_outputs(self.cluster, name),
                plain_after(*steps).outputs(),
            )
        for model, steps in self.versions.values():
            close(model(), plain_after(*steps).outputs())

    @contextlib.contextmanager
    def start(self, name, table=None, **options):
        module = self.random.choice([{}, {"snapshots": self.folder / "rows"}])
        options = {"existing": "resume"} | options
        table = table or f"{self.name}-rows"
        with (
            paramo.connect(self.cluster.address) as cluster,
            start(cluster, name, table, "external", module, **options) as run,
        ):
            yield run

    def batches(self):
        return self.random.sample(range(20), 2)

    # Actions

    def day(self, crashes=False):
        label = f"day {len(self.days)}"
        last = self.days[-1] if self.days else Day("", [], [], 0)
        saved, steps = last.checkpoint, last.steps
        if crashes:
            with (
                pytest.raises(TimeoutError),
                self.start(self.name, run=label) as run,
            ):
                steps = steps + self.batches()
                saved = run.load(saved).train(*steps[-2:]).save()
                run.train(*self.batches())
                raise TimeoutError
        with self.start(self.name, run=label) as run:
            for day in self.undone:
                with pytest.raises(paramo.FailedPrecondition, match="undone"):
                    run.load(day.checkpoint)
            steps = steps + self.batches()
            saved = (
                (run.load(saved) if saved else run).train(*steps[-2:]).save()
            )
            assert run.optimizer.run_steps == len(steps) - len(last.steps)
            number = run.optimizer.publish(self.folder).result().number
        self.days.append(Day(label, steps, saved, number))
        model = Net(self.cluster, f"{self.name}-rows")
        attached = remote.attach(
            model, self.name, version=number, store=self.folder
        )
        self.readers.enter_context(attached)
        self.versions[number] = model, steps

    def crashed_day(self):
        self.day(crashes=True)

    def undo(self):
        if len(self.days) > 1:
            self.undone = [self.days.pop()]
            self.cluster.models.resume(self.name, self.days[-1].version)

    def evaluate(self):
        day = self.random.choice(self.days + self.undone)
        model = Net(self.cluster, f"{self.name}-rows")
        with remote.attach(model, checkpoint=day.checkpoint):
            close(model(), plain_after(*day.steps).outputs())

    def trial(self):
        """Starts from nothing, or from a checkpoint before the last one."""
        name = f"{self.name}-trial{len(self.trials)}"
        day = self.random.choice([None, *self.days[:-1], *self.undone])
        options = {"existing": "resume" if day else "reset", "run": "trial"}
        table, steps = table_of(self.cluster, self.name), self.batches()
        with self.start(name, table, **options) as run:
            (run.load(copy.deepcopy(day.checkpoint)) if day else run).train(
                *steps
            )
        self.trials[name] = (day.steps if day else []) + steps


ACTIONS = "day", "crashed_day", "undo", "evaluate", "trial"


def test_days_undos_and_trials_match_pytorch(cluster, name, tmp_path):
    actions = (
        "trial crashed_day evaluate trial undo evaluate trial day undo day"
    )
    Days(cluster, name, tmp_path, 1).run(actions.split())


@pytest.mark.soak
def test_random_days_match_pytorch(cluster, name, tmp_path):
    seed = int(os.environ.get("PARAMO_SEED", time.time_ns() % 10**6))
    print(f"PARAMO_SEED={seed}")
    actions = random.Random(seed).choices(ACTIONS, k=25)
    Days(cluster, name, tmp_path, seed).run(actions)
