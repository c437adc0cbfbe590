"""Random sequences of actions on models, checked against plain PyTorch."""

import contextlib
import copy
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
from life_changes import ChangeActions
from life_model import (
    FREEZABLE,
    USERS,
    Net,
    Oracle,
    assert_same,
    attached_values,
    batch_of,
    build,
    optimizer_of,
)
from life_notebook import NotebookActions
from life_runs import RunActions
from life_sharing import SharingActions
from life_versions import VersionActions
from support.replicas import WAIT, die, step_and_save

import paramo
import paramo.torch
from paramo.torch.open_runs import Reason

PLACEMENTS = ("servers", "hybrid", "replicate")
MODELS_MAX = 3


class Worker:
    """A training process: one thread with a connection of its own."""

    def __init__(self, address, rank):
        self.rank, self.thread = rank, ThreadPoolExecutor(1)
        self.cluster = paramo.connect(address, timeout=WAIT, deadline=WAIT)
        self.model = self.optimizer = None

    def end(self):
        self.cluster.close()
        self.thread.shutdown(wait=False)


class Machine:
    """At most one model is open for training at a time."""

    def __init__(
        self, address, store, reader, seed, placement, prefetch, workers
    ):
        self.address, self.store = address, store
        self.random, self.root = random.Random(seed), f"m{seed}"
        self.placement, self.prefetch, self.size = placement, prefetch, workers
        self.every = self.random.choice([1, 200])
        self.admin = paramo.connect(address, timeout=WAIT, deadline=WAIT)
        self.oracles, self.snapshots, self.served = {}, [], {}
        self.name, self.workers, self.log, self.names = None, [], [], 0
        self.versions, self.runs = VersionActions(self), RunActions(self)
        self.sharing, self.rows_store = SharingActions(self), None
        self.changes = ChangeActions(self, reader)
        self.notebook = NotebookActions(self)

    def run(self, actions, first=(), labels=(None, "first")):
        """Takes the actions named in `first`, and then random ones. The first
        run has one of `labels`."""
        try:
            self.create(self.random.choice(labels))
            for wanted in [*first, *[None] * actions]:
                own = self.open_actions if self.name else self.idle_actions
                choices = own() + self.versions.choices() + self.runs.choices()
                choices += self.sharing.choices() + self.changes.choices()
                choices += self.notebook.choices()
                action = self.random.choice(
                    [x for x in choices if wanted in (None, x.__name__)]
                )
                self.log.append(action.__name__)
                action()
                self.check()
            if self.name:
                self.close()
            for name in self.oracles:
                self.admin.models.delete(name)
        except BaseException:
            print(f"{self.root}: {self.placement}, prefetch {self.prefetch}, ")
            print(f"{self.size} workers, saves every {self.every}:", *self.log)
            raise
        finally:
            for worker in self.workers:
                worker.end()
            self.versions.end()
            self.admin.close()

    def open_actions(self):
        return [
            *[self.train] * 5,
            *[self.evaluate, self.freeze, self.unfreeze, self.change_rate],
            *[self.save, self.load, self.close, self.close, self.kill],
            *[self.copy, self.snapshot, self.restore, self.attach],
            *[self.refresh, self.delete_open, self.switch_prefetch],
        ]

    def idle_actions(self):
        return [
            *[self.resume] * 4,
            *[self.reset, self.adapt, self.adapt, self.resume_other_model],
            *[self.copy, self.snapshot, self.restore, self.roll_back],
            *[self.rename, self.attach, self.refresh, self.switch_saves],
        ]

    # Checks

    def check(self):
        self.versions.check()
        self.runs.check()
        if self.name:
            expected = self.oracle.model.values()
            for found in self.on_workers(lambda worker: worker.model.values()):
                assert_same(found, expected, "a worker")
            assert {x.optimizer.steps for x in self.workers} == {
                self.oracle.steps
            }
        for name in self.oracles.keys() - {self.name}:
            self.check_served(name, self.serve(name))

    def serve(self, name):
        model = Net(self.seed())
        return model, paramo.torch.attach(model, name, self.admin)

    def check_served(self, name, served):
        oracle, shown = self.oracles[name], self.admin.models.show(name)
        found = attached_values(self.admin, name, served[0])
        assert_same(found, oracle.model.values(), f"attached to {name}")
        assert shown["step"] == oracle.steps

    # Workers

    @property
    def oracle(self):
        return self.oracles[self.name]

    def seed(self):
        return self.random.randrange(2**30)

    def new_name(self):
        self.names += 1
        return f"{self.root}-{self.names}"

    def any_model(self):
        return self.random.choice(sorted(self.oracles))

    def on_workers(self, work):
        futures = [x.thread.submit(work, x) for x in self.workers]
        errors = [future.exception(WAIT) for future in futures]
        for error in filter(None, errors):
            raise error
        return [future.result() for future in futures]

    def start(self, name, oracle, seed, change=None, **options):
        self.log.append(f"({name} {oracle.placement} {options})")
        is_new_run = options.get("run") != oracle.label
        if not self.name:  # otherwise the workers run their cell again
            self.workers = [Worker(self.address, x) for x in range(self.size)]
        options |= {"name": name, "workers": self.size, "timeout": WAIT}
        options |= {"checkpoint_steps": self.every}
        if oracle.placement == "servers":
            options |= {"sync": paramo.BSP()} if self.size > 1 else {}
        else:
            options |= {"lease": 60}
        if oracle.placement == "hybrid":
            # A kill follows a save, but a deleted job leaves no proof of that.
            options |= {"dense": "allreduce", "keep_tables": True}
        if is_new_run and oracle.is_restartable:
            options |= {"abandon": True}
        if self.rows_store:
            options |= {"table_options": {"snapshots": self.rows_store}}

        def work(worker):
            model = build(worker.cluster, oracle, seed, self.rows_store)
            worker.model = model
            if change:
                change(model)
            model.freeze(oracle.frozen)
            plain = optimizer_of(model, oracle.kind, 0.05)
            call = paramo.torch.distribute
            if oracle.placement == "replicate":
                call = paramo.torch.replicate
            worker.optimizer = call(model, plain, worker.cluster, **options)
            if is_new_run:
                assert worker.optimizer.param_groups[0]["lr"] == 0.05
            oracle.set_up(model, worker.optimizer)

        self.on_workers(work)
        if is_new_run:
            oracle.begin_run(options["run"], options.get("existing"))
        self.name, self.oracles[name] = name, oracle
        self.is_idle_restart = bool(oracle.label) and not is_new_run

    def start_anew(self, name, users, runs=(), **options):
        seed, kind = self.seed(), self.random.choice(["sgd", "adagrad"])
        model = Net(seed)
        plain = optimizer_of(model, kind, 0.05)
        oracle = Oracle(model, plain, self.placement, kind, users, runs=[*runs])
        if self.placement != "replicate":
            with paramo.connect(self.address) as cluster:
                rows = paramo.torch.Embedding(
                    None, 3, cluster=cluster, name=users, existing="reset"
                )
                model.users.weight.data.copy_(rows(USERS))
        self.start(name, oracle, seed, **options)

    def stop(self, leave):
        self.on_workers(lambda worker: leave(worker.optimizer))
        self.end_workers()

    def end_workers(self):
        for worker in self.workers:
            worker.end()
        self.name, self.workers = None, []

    def allow_restart(self, name):
        paramo.torch.continue_run(name, self.admin)

    def prepare_next_run(self, name):
        """Returns its options. With a new label, it needs no other call."""
        if self.oracles[name].runs:
            return {"run": self.new_name()}
        self.allow_restart(name)
        return {}

    @contextlib.contextmanager
    def saved(self, name):
        """Holds the workers of an open model between two steps."""
        if name != self.name:
            yield
            return
        entered, done = threading.Barrier(self.size + 1), threading.Event()

        def hold(worker):
            worker.optimizer.checkpoint()
            with worker.cluster._around_snapshot():
                entered.wait(WAIT)
                assert done.wait(WAIT)

        futures = [x.thread.submit(hold, x) for x in self.workers]
        entered.wait(WAIT)
        try:
            yield
        finally:
            done.set()
        for future in futures:
            future.result(WAIT)

    def add(self, name, oracle):
        """Deletes another model if there are too many."""
        self.oracles[name] = oracle
        if len(self.oracles) > MODELS_MAX:
            others = sorted(self.oracles.keys() - {name, self.name})
            self.forget(gone := self.random.choice(others))
            self.admin.models.delete(gone)

    def forget(self, name):
        self.served.pop(name, None)
        return self.oracles.pop(name)

    # Actions

    def create(self, label):
        self.start_anew(self.new_name(), f"{self.root}-users", run=label)

    def switch_prefetch(self):
        self.prefetch = not self.prefetch

    def switch_saves(self):
        self.every = 200 if self.every == 1 else 1

    def train(self):
        seeds = [self.seed() for _ in range(self.random.randint(1, 3))]

        def work(worker):
            model, optimizer = worker.model, worker.optimizer
            batches = [batch_of(seed, worker.rank) for seed in seeds]
            if self.prefetch and self.oracle.placement != "replicate":
                batches = optimizer.prefetch(
                    batches,
                    keys=lambda x: {
                        model.items: x[0],
                        model.users: USERS[x[1]],
                    },
                )
            for batch in batches:
                optimizer.zero_grad()
                model(batch).backward()
                step_and_save(optimizer)

        self.on_workers(work)
        for seed in seeds:
            self.oracle.step(seed, self.size)
        self.sharing.note_training()
        self.is_idle_restart = False

    def evaluate(self):
        batch = batch_of(self.seed(), 0)

        def loss(model):
            with torch.no_grad():
                result = model.eval()(batch)
            model.train()
            return result

        for found in self.on_workers(lambda worker: loss(worker.model)):
            assert_same(found, loss(self.oracle.model), "the loss")

    def set_up(self):
        oracle = self.oracle
        oracle.set_up(oracle.model, oracle.optimizer)
        self.on_workers(lambda x: oracle.set_up(x.model, x.optimizer))

    def freeze(self):
        self.oracle.frozen |= {self.random.choice(FREEZABLE)}
        self.set_up()

    def unfreeze(self):
        self.oracle.frozen = frozenset(sorted(self.oracle.frozen)[1:])
        self.set_up()

    def change_rate(self):
        self.oracle.rate = self.random.choice([0.01, 0.03, 0.1])
        self.set_up()

    def save(self):
        def states(holder):
            parts = holder.model, holder.optimizer
            return copy.deepcopy([part.state_dict() for part in parts])

        self.oracle.checkpoint = self.on_workers(states)[0], states(self.oracle)

    def load(self):
        def load(holder, states):
            holder.model.load_state_dict(states[0])
            holder.optimizer.load_state_dict(copy.deepcopy(states[1]))

        if saved := self.oracle.checkpoint:
            self.train()  # a run's position never moves back
            self.on_workers(lambda worker: load(worker, saved[0]))
            load(self.oracle, saved[1])
            self.set_up()
            self.on_workers(lambda worker: worker.optimizer.checkpoint())

    def close(self):
        if self.is_idle_restart:  # which would leave the run unfinished
            self.train()
        self.oracle.close_run()
        self.stop(lambda optimizer: optimizer.close())

    def kill(self):
        """A kill loses unsaved state, so it saves unless each step has."""
        if self.every > 1 or not self.oracle.steps:
            self.on_workers(lambda worker: worker.optimizer.checkpoint())
        if self.oracle.placement == "servers":
            self.stop(
                lambda x: x._paramo_run.end(Reason.LEAVE, OSError("killed"))
            )
        else:
            self.stop(die)

    def resume(self, name=None):
        """A restart has the arguments of the first start, even "reset"."""
        oracle = self.oracles[name := name or self.any_model()]
        options = {"existing": "resume"}
        if oracle.is_restartable:
            options = {"existing": oracle.existing, "run": oracle.label}
            is_new = oracle.steps == oracle.runs[-1]["first_step"]
            if is_new and oracle.existing == "reset":  # it would reset again
                options["existing"] = "resume"
        elif oracle.runs or self.admin.models.show(name)["phase"] == "finished":
            options |= self.prepare_next_run(name)
        self.start(name, oracle, self.seed(), **options)

    def resume_other_model(self):
        """A wider layer is refused by name, and changes nothing."""

        def widen(model):
            model.unused = torch.nn.Linear(3, 2)

        oracle = self.oracles[name := self.any_model()]
        options = {"existing": "resume"} | self.prepare_next_run(name)
        try:
            self.start(name, oracle, self.seed(), widen, **options)
        except paramo.ParamoError as error:
            assert "unused.weight" in error.message, error
            self.end_workers()
        else:
            raise AssertionError("a wider layer was resumed")

    def adapt(self):
        """Changes the optimizer, and perhaps the place of the dense layers."""
        oracle = self.oracles[name := self.any_model()]
        options = self.prepare_next_run(name)
        oracle.kind = "sgd" if oracle.kind == "adagrad" else "adagrad"
        if oracle.placement != "replicate":
            oracle.placement = self.random.choice(PLACEMENTS[:2])
        oracle.checkpoint = None
        oracle.forget_moments()
        self.start(name, oracle, self.seed(), existing="adapt", **options)

    def reset(self):
        old, options = self.oracles[name := self.any_model()], {}
        if old.runs:
            options = {"existing": "reset", "run": self.new_name()}
        else:
            paramo.torch.reset_run(name, self.admin)
        self.start_anew(name, old.users, old.runs, **options)

    def copy(self):
        source, target = self.any_model(), self.new_name()
        moments = self.random.random() < 0.7
        self.log.append(f"({source} to {target}, {moments=})")
        with self.saved(source):
            self.admin.models.copy(source, target, moments=moments)
        oracle = copy.deepcopy(self.oracles[source])
        if not moments:
            oracle.forget_moments()
        self.add(target, oracle)

    def snapshot(self):
        name, snapshot = self.any_model(), self.new_name()
        with self.saved(name):
            self.admin.snapshot(snapshot, self.store, models=[name])
        oracle = copy.deepcopy(self.oracles[name])
        table = self.sharing.table_of(name)
        self.snapshots.append((snapshot, name, oracle, table))

    def restore(self):
        if self.snapshots:
            snapshot, name, oracle, _ = self.random.choice(self.snapshots)
            prefix = f"{self.new_name()}."
            self.admin.restore(snapshot, self.store, prefix=prefix)
            self.add(prefix + name, copy.deepcopy(oracle))

    def roll_back(self):
        if not self.snapshots:
            return
        snapshot, name, oracle, table = self.random.choice(self.snapshots)
        options = {"overwrite": True, "jobs": False}
        if name in self.oracles and table and self.sharing.others(name, table):
            with pytest.raises(paramo.FailedPrecondition, match=table):
                self.admin.restore(snapshot, self.store, **options)
        elif name in self.oracles:
            self.allow_restart(name)
            self.admin.restore(snapshot, self.store, **options)
            self.oracles[name] = copy.deepcopy(oracle)

    def rename(self):
        """Another model may take the old name, whose readers then follow."""
        old, new = self.any_model(), self.new_name()
        if self.sharing.others(old):
            with pytest.raises(paramo.FailedPrecondition, match="also uses"):
                self.admin.models.rename(old, new)
            return
        shared = set(filter(self.sharing.others, self.oracles))
        self.admin.models.rename(old, new)
        successor = self.any_model()
        self.oracles[new] = self.oracles[old]
        if successor in {old, *shared}:
            self.forget(old)
        else:
            self.admin.models.rename(successor, old)
            self.oracles[old] = self.forget(successor)

    def delete_open(self):
        """A model with live workers is not deleted."""
        if self.size > 1 or self.oracle.placement != "servers":
            try:
                self.admin.models.delete(self.name)
            except paramo.FailedPrecondition:
                return
            raise AssertionError("a model was deleted under its workers")

    def attach(self):
        with self.saved(name := self.any_model()):
            self.served[name] = self.serve(name)
        self.check_served(name, self.served[name])

    def refresh(self):
        for name, served in self.served.items():
            with self.saved(name):
                served[1].refresh()
            self.check_served(name, served)
