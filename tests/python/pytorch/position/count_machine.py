"""Random faults on worker processes, after which every count must be right."""

import contextlib
import dataclasses
import random
import signal
import time

from pytorch.fixtures.count_model import (
    EXPIRED,
    PLACEMENTS,
    PUBLISH_STEPS,
    REFUSED,
    WAIT,
    Program,
    Worker,
    tear_push,
)
from support.quotas import await_refusal
from support.waiting import wait_until

import paramo
import paramo.torch

REFUSALS = ["fill_quota", "exhaust_memory", "exceed_allowance"]
ACTIONS = [
    *["kill", "kill_all", "tear", "tear", "tear_all", "preempt", "preempt_all"],
    *["pause", "pause_all", "refill", "refill", "resize", "fail_over"],
    *["snapshot", "roll_back", "branch", "interrupt_all", "new_run"],
    *REFUSALS,
]
# The counts in a module that must not reach the cluster.
NEVER_LOADED = -1000


class Machine:
    """The hybrid's dense layers lose the steps since their last save if all
    workers that have those steps are killed. Then only its table is exact.
    """

    def __init__(self, nodes, store, seed, **fields):
        self.nodes, self.store, self.random = nodes, store, random.Random(seed)
        choice = self.random.choice
        chosen = {
            "placement": choice(PLACEMENTS),
            "source": choice(["sampler", "sampler", "stream"]),
            "staleness": choice([None, 0, 2]),
            "accumulate": choice([None, 2]),
            "workers": choice([2, 3]),
            "examples": 2400,
            "run": random.Random(f"label {seed}").choice([None, "first"]),
        } | fields
        chosen.setdefault("epochs", 1 + (chosen["source"] == "sampler"))
        if chosen["placement"] in ("bsp", "hybrid"):
            chosen.setdefault("averages", self.random.random() < 0.2)
        self.program = Program(f"c{seed}", **chosen)
        self.admin = paramo.connect(nodes.address, timeout=WAIT, deadline=WAIT)
        self.workers, self.log, self.snapshots = [], [], []
        self.faults = nodes.faults
        self.tears = self.refusals = 0  # confirmed ones
        self.steps_max = 12  # between two actions
        self.first_count = 0  # of each example, when the run began
        self.is_dense_exact, self.is_finished = True, False

    def run(self, actions):
        """`actions` is their number, or a list of names and fault points."""
        if isinstance(actions, int):
            actions = self.random.choices(ACTIONS, k=actions)
        self.change_program(grows=any(x in REFUSALS for x in actions))
        first = self.program
        try:
            self.refill()
            for name in actions:
                self.train()
                if self.is_finished:
                    break
                self.log.append(name)
                if "." in name:
                    self.kill_at(name)
                else:
                    getattr(self, name)()
            self.finish()
        except BaseException:
            print(first, *self.log)
            raise
        finally:
            for worker in self.workers:
                worker.send(signal.SIGKILL)
            self.admin.close()

    def start_worker(self):
        return Worker(self.nodes.address, self.program, self.faults)

    def look_after(self):
        """Restarts the workers whose lease has expired, as a launcher does."""
        for index, worker in enumerate(self.workers):
            status = worker.process.exitcode
            assert status in (None, 0, EXPIRED), status
            self.is_finished |= status == 0
            self.is_dense_exact &= not worker.shared.went_back
            if status == EXPIRED:
                self.workers[index] = self.start_worker()

    def train(self):
        """Lets the workers start and take a few steps."""
        steps = min(self.random.randint(2, 12), self.steps_max)
        first = {x: x.shared.steps for x in self.workers}
        for worker in self.workers:
            worker.allow(steps)

        def has_trained():
            self.look_after()
            taken = sum(x.shared.steps - first.get(x, 0) for x in self.workers)
            return self.is_finished or (
                taken >= steps * len(self.workers)
                and all(x.shared.is_open for x in self.workers)
            )

        wait_until(has_trained)
        if self.program.run:  # a second reset would now show in the counts
            self.change_program(initial=NEVER_LOADED)

    def change_program(self, **fields):
        self.program = dataclasses.replace(self.program, **fields)

    def finish(self):
        def has_finished():
            for worker in self.workers:
                worker.allow(10**9)
            self.look_after()
            # Without a label, a worker that comes too late waits for the peers
            # of a new job. With one, it may be the worker that ends the run.
            return self.is_finished and not any(
                (x.shared.is_open or self.program.run) and x.process.is_alive()
                for x in self.workers
            )

        wait_until(has_finished)
        expected = self.first_count + self.program.epochs
        table, dense = self.program.counts(self.admin) - expected
        assert not table.any(), table.unique(return_counts=True)
        if self.is_dense_exact or self.program.placement != "hybrid":
            assert not dense.any(), dense.unique(return_counts=True)
        assert (dense <= 0).all(), dense.unique(return_counts=True)

    def stop(self, workers, number):
        """A worker that has not begun to train has no handler yet."""
        for worker in workers:
            worker.send(number)
        if number != signal.SIGKILL:  # the signal takes effect after a step
            for worker in self.workers:
                worker.allow(1)
        for worker in workers:
            status = worker.join()
            assert status in (0, EXPIRED, -number, 128 + number), status
            self.is_finished |= status == 0
            self.is_dense_exact &= not worker.shared.went_back
        self.workers = [x for x in self.workers if x not in workers]
        if number == signal.SIGKILL and not self.workers:
            self.is_dense_exact = False

    def await_expiry(self):
        def has_expired():
            with contextlib.suppress(paramo.FailedPrecondition):
                paramo.torch.continue_run(self.program.name, self.admin)
                return True

        wait_until(has_expired, period=0.1)

    def first_at(self, hold, steps=PUBLISH_STEPS):
        """Returns the first worker that is held, or None if the run ends."""

        def has_arrived():
            self.look_after()
            return hold.held or self.is_finished

        for worker in self.workers:
            worker.allow(steps)
        wait_until(has_arrived)
        pids = hold.held[:1]
        return next((x for x in self.workers if x.process.pid in pids), None)

    def interrupt_push(self, kills_all):
        """Some shards get a worker's push, and the others never do."""
        victim = self.random.choice(self.workers)
        if self.program.placement != "replicate":
            with self.faults.hold("run.step.pushing") as at_push:
                if held := self.first_at(at_push):
                    victim = held
                    tear_push(self.faults, at_push, victim.process.pid)
                    self.tears += 1
        self.stop(self.workers if kills_all else [victim], signal.SIGKILL)

    def kill_at(self, point):
        """At the end of a run all workers die, so that a retry must end it."""
        is_start, is_end = map(point.startswith, ("run.start.", "run.close."))
        if is_start:
            self.prepare_new_run()
        with self.faults.hold(point) as hold:
            if is_start:
                self.refill()
            victim = self.first_at(hold, 10**9 if is_end else PUBLISH_STEPS)
            assert victim, f"the run has finished without reaching {point}"
            is_exact = self.is_dense_exact  # these points follow a save
            self.stop(self.workers if is_end else [victim], signal.SIGKILL)
            self.is_dense_exact |= is_exact and (is_start or is_end)
        if point == "run.start.renewed" and self.program.placement == "bsp":
            # Its peers notice the death and exit, and all start again.
            assert {x.join() for x in self.workers} == {EXPIRED}
            self.workers = []
        self.refill()

    def prepare_new_run(self):
        """A stream keeps its offsets, and so has data only after a reset."""
        self.finish()
        for worker in self.workers:  # those that came too late
            worker.send(signal.SIGKILL)
            worker.join()
        self.workers, self.snapshots, self.is_finished = [], [], False
        self.change_program(run=f"run {len(self.log)}")
        if self.program.existing == "reset" or self.program.source == "stream":
            self.first_count, self.is_dense_exact = 10 * len(self.log), True
            self.change_program(existing="reset", initial=self.first_count)
        else:
            self.first_count += self.program.epochs

    def refill_if_empty(self):
        if not self.workers:
            self.refill()

    @contextlib.contextmanager
    def in_a_step(self):
        """Holds a step that is admitted. It and later steps have new keys."""
        with self.faults.hold("run.step.pushing") as at_push:
            self.first_at(at_push)
            ballast = self.admin.table(f"{self.program.name}.rows.ballast")
            ballast.delete(range(self.program.examples))
            yield ballast

    def hold_on_a_server(self, stack, *points):
        """Holds the points on one server, and returns the first hold."""
        self.nodes.settle()
        server = self.random.choice(self.nodes.servers)
        pid = self.nodes.processes[server].pid
        holds = [
            stack.enter_context(self.faults.hold(f"server.step.{x}", pid=pid))
            for x in points
        ]
        return holds[0]

    def await_refused_workers(self):
        for worker in self.workers:
            worker.allow(10**9)
        statuses = [worker.join() for worker in self.workers]
        assert set(statuses) <= {0, EXPIRED, REFUSED}, statuses
        self.is_finished |= 0 in statuses
        self.is_dense_exact &= not any(x.shared.went_back for x in self.workers)
        self.refusals += REFUSED in statuses
        self.workers = []

    # Actions

    def fill_quota(self):
        if self.program.placement == "replicate":  # it has no tables
            return
        prefix = f"{self.program.name}."
        with self.in_a_step() as ballast:
            self.nodes.cli("quota", "set", prefix, "--bytes=1KB")
            await_refusal(ballast)
        self.await_refused_workers()
        self.nodes.cli("quota", "remove", prefix)
        self.refill()

    def exhaust_memory(self):
        if self.program.placement == "replicate":
            return
        with contextlib.ExitStack() as stack:
            with self.in_a_step():
                self.hold_on_a_server(stack, "no_memory")
            self.await_refused_workers()
        self.refill()

    def exceed_allowance(self):
        """One server refuses its part of a step until the workers are dead."""
        if self.program.placement == "replicate":
            return

        def is_refused():
            self.look_after()
            return len(refusals.held) > 20 or self.is_finished  # with retries

        with contextlib.ExitStack() as stack:
            with self.in_a_step():
                refusals = self.hold_on_a_server(
                    stack, "no_allowance", "no_memory"
                )
            for worker in self.workers:
                worker.allow(10**9)
            wait_until(is_refused)
            self.refusals += bool(refusals.held)
            self.stop(self.workers, signal.SIGKILL)
        self.refill()

    def refill(self):
        while len(self.workers) < self.program.workers and not self.is_finished:
            self.workers.append(self.start_worker())

    def kill(self):
        self.stop([self.random.choice(self.workers)], signal.SIGKILL)
        self.refill_if_empty()

    def kill_all(self):
        self.stop(self.workers, signal.SIGKILL)
        self.refill()

    def tear(self):
        self.interrupt_push(kills_all=False)
        self.refill_if_empty()

    def tear_all(self):
        self.interrupt_push(kills_all=True)
        self.refill()

    def preempt(self):
        self.stop([self.random.choice(self.workers)], signal.SIGTERM)
        self.refill_if_empty()

    def preempt_all(self):
        self.stop(self.workers, signal.SIGTERM)
        self.refill()

    def interrupt_all(self):
        self.stop(self.workers, signal.SIGINT)
        self.refill()

    def new_run(self):
        self.prepare_new_run()
        self.refill()

    def resize(self):
        self.stop(self.workers, signal.SIGTERM)
        self.change_program(
            workers=self.random.randint(1, 3), batch=self.random.randint(2, 5)
        )
        self.refill()

    def hurry(self):
        """Large batches make the rest of the run short."""
        self.stop(self.workers, signal.SIGTERM)
        self.change_program(batch=self.program.examples // 20)
        self.refill()

    def pause(self, workers=None):
        """For less than a lease, or for longer."""
        workers = workers or [self.random.choice(self.workers)]
        for worker in workers:
            worker.send(signal.SIGSTOP)
        time.sleep(self.random.choice([0.5, 4.5]))
        for worker in workers:
            worker.send(signal.SIGCONT)

    def pause_all(self):
        self.pause(self.workers)

    def fail_over(self):
        self.nodes.settle()
        self.nodes.kill(self.random.choice(self.nodes.servers))
        self.train()
        self.nodes.start()
        self.nodes.settle()

    def snapshot(self):
        model = self.program.name
        name = f"{model}-{len(self.snapshots)}"
        taken = self.admin.snapshot(name, self.store, models=[model])
        is_exact = self.is_dense_exact and not taken.warnings
        self.snapshots.append((name, model, is_exact))

    def roll_back(self):
        if not self.snapshots:
            self.snapshot()
            self.train()
        self.stop(self.workers, signal.SIGKILL)
        self.await_expiry()
        name, model, self.is_dense_exact = self.random.choice(self.snapshots)
        self.admin.restore(name, self.store, models=[model], overwrite=True)
        self.change_program(name=model)
        paramo.torch.continue_run(model, self.admin)
        self.is_finished = False
        self.refill()

    def branch(self):
        """The copy shards the keys of the interrupted step in another way."""
        self.interrupt_push(kills_all=True)
        self.await_expiry()
        name = f"{self.program.name}-{len(self.log)}b"
        self.admin.models.copy(self.program.name, name)
        self.change_program(name=name)
        self.is_finished = False
        self.refill()
