"""Workers are killed and replaced, and the result matches one process.

PARAMO_CHAOS_SEEDS=FIRST-LAST runs other seeds.
"""

from __future__ import annotations

import os
import random
import signal
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from support.processes import fork_context

torch = pytest.importorskip("torch")

from support import replicas as support  # noqa: E402

import paramo  # noqa: E402
from paramo.torch.allreduce.update import Update  # noqa: E402

STEPS, WORKERS, MEMBERS = 14, 3, 5
FIRST, LAST = map(int, os.getenv("PARAMO_CHAOS_SEEDS", "1-1").split("-"))


@dataclass
class Plan:
    address: str
    name: str
    hybrid: bool
    seed: int
    directory: Path
    kills: dict[int, tuple[int, int]]  # member: step, calls that it completes
    joins: list[int]  # steps at which the group waits for a replacement


class History:
    """The members that contributed to each step."""

    def __init__(self) -> None:
        self.steps: list[list[int]] = []

    def state_dict(self) -> dict[str, Any]:
        return {"steps": self.steps}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self.steps = state["steps"]


class Faults:
    """Kills this process on schedule, and loses the results of some calls.

    A lost result is what a member sees if a peer fails at the end of a call
    that others complete.
    """

    def __init__(self, plan: Plan, member: int) -> None:
        self.calls_left: int | None = None
        self.has_pushed = self._is_pushing = False
        self._plan, self._member = plan, member
        self._random = random.Random(100 * plan.seed + member)
        run = paramo.Group._run

        def faulty(group: Any, *arguments: Any) -> None:
            run(group, *arguments)
            if self.calls_left is not None:
                self.calls_left -= 1
                if self.calls_left <= 0 and not self._is_pushing:
                    self.kill()
            elif self._random.random() < 0.015:
                group.abort()
                raise paramo.Aborted("the test lost this result")

        paramo.Group._run = faulty
        self._follow_pushes()

    def _follow_pushes(self) -> None:
        """A step may exchange its header before or during its push. A kill
        during the push could leave it on some shards, so that kill waits."""
        agree, confirm = Update.agree, Update.confirm

        def agreeing(update: Any, step: Any, unsent: bool, *rest: Any) -> Any:
            self._is_pushing = not unsent
            return agree(update, step, unsent, *rest)

        def confirming(*arguments: Any) -> Any:
            self.has_pushed, self._is_pushing = True, False
            return confirm(*arguments)

        Update.agree, Update.confirm = agreeing, confirming

    def kill(self) -> None:
        if self.has_pushed:
            (self._plan.directory / f"{self._member}.pushed").touch()
        os.kill(os.getpid(), signal.SIGKILL)


def model_of(member: int) -> Any:
    """The gradient of `probe` shows which members contributed."""
    model = support.Net(seed=member)
    model.probe = torch.nn.Parameter(torch.zeros(MEMBERS))
    return model


def work(plan: Plan, member: int) -> None:
    torch.set_num_threads(1)
    model, history, faults = model_of(member), History(), Faults(plan, member)
    kill_at, calls = plan.kills.get(member, (None, 0))
    with paramo.connect(plan.address, timeout=support.WAIT) as cluster:
        optimizer, scheduler = support.wrap(
            model,
            cluster,
            plan.hybrid,
            name=plan.name,
            workers=WORKERS,
            rank=member,
            state=[history],
            bucket_bytes=32,
            lease=2.0,
        )
        joined_at = optimizer.steps
        while (step := optimizer.steps) < STEPS:
            if step in plan.joins and step > joined_at:
                support.await_size(optimizer, WORKERS)
            if step == kill_at:
                faults.calls_left = calls
            batch = support.batch_of(step, member)
            optimizer.zero_grad()
            optimizer.weigh(len(batch[0]))
            (model(batch) + model.probe[member]).backward()
            history.steps.append(model.probe.grad.nonzero()[:, 0].tolist())
            model.probe.grad.zero_()
            optimizer.step()
            scheduler.step()
            if step == kill_at:
                faults.kill()
            faults.has_pushed = False
        optimizer.close()
        result = model.state_dict(), history.steps, scheduler.last_epoch
        torch.save(result, plan.directory / f"{member}.pt")


def run_members(plan: Plan) -> None:
    """Starts a replacement whenever a member has died."""
    context = fork_context("paramo.torch")
    members = [
        context.Process(target=work, args=(plan, x)) for x in range(MEMBERS)
    ]
    try:
        for process in members[:WORKERS]:
            process.start()
        for replacement, victim in enumerate(plan.kills, WORKERS):
            members[victim].join(support.WAIT)
            assert members[victim].exitcode == -signal.SIGKILL
            members[replacement].start()
        for member in set(range(MEMBERS)) - set(plan.kills):
            members[member].join(support.WAIT)
            assert members[member].exitcode == 0
    finally:
        for process in members:
            if process.is_alive():
                process.kill()


@pytest.mark.leases_expire
@pytest.mark.parametrize("seed", range(FIRST, LAST + 1))
@pytest.mark.parametrize("hybrid", [False, True])
def test_matches_one_process(address, name, tmp_path, hybrid, seed):
    draw = random.Random(2 * seed + hybrid)
    # A step has up to 10 calls. The second victim may be a replacement.
    first = draw.randrange(WORKERS)
    second = draw.choice([x for x in range(WORKERS + 1) if x != first])
    kills = {
        first: (draw.randrange(0, 4), draw.randrange(1, 11)),
        second: (draw.randrange(7, 10), draw.randrange(1, 11)),
    }
    plan = Plan(address, name, hybrid, seed, tmp_path, kills, joins=[5, 11])
    print(plan)
    run_members(plan)

    results = [torch.load(path) for path in tmp_path.glob("*.pt")]
    assert len(results) == WORKERS
    history = results[0][1]
    assert [x[1:] for x in results] == [(history, STEPS)] * WORKERS
    assert {member for step in history for member in step} >= {3, 4}
    one = support.Reference(hybrid, model_of(0))
    for step, members in enumerate(history):
        # A hybrid worker that dies before its push loses that step's rows.
        without_rows = [
            victim
            for victim, (at, _) in kills.items()
            if hybrid
            and at == step
            and not (tmp_path / f"{victim}.pushed").exists()
        ]
        one.step(step, members, without_rows)
    support.assert_matches([x[0] for x in results], one.model.state_dict())
