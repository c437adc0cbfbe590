"""The state machine's exports, interrupted loops and rerun notebook cells."""

import pytest
from life_model import batch_of
from pytorch.fixtures.export_steps import EXPORTS
from support.replicas import die, step_and_save

from paramo.torch.open_runs import Reason


class NotebookActions:
    """The oracle takes no part in an export or a rerun."""

    def __init__(self, machine):
        self.machine = machine
        self.random = machine.random

    def choices(self):
        if not self.machine.name:
            return []
        exports = self.export_and_close, self.export_and_fail
        reruns = self.rerun, self.rerun, self.rerun_with_reset
        return [*exports, self.export_and_save, self.interrupt_loop, *reruns]

    def export(self, end):
        """Some workers export, and all then call `end`."""
        machine = self.machine
        name = machine.name
        machine.train()
        kind = self.random.choice(sorted(EXPORTS))
        one = [self.random.randrange(machine.size)]
        ranks = self.random.choice([one, range(machine.size)])
        machine.log.append(f"({kind} on {list(ranks)})")

        def work(worker):
            if worker.rank in ranks:
                EXPORTS[kind](worker.model, "first", "norm")
            end(worker.optimizer)

        machine.on_workers(work)
        machine.end_workers()
        machine.changes.check_stored(name)

    # Actions

    def export_and_close(self):
        oracle = self.machine.oracle
        self.export(lambda optimizer: optimizer.close())
        oracle.close_run()

    def export_and_fail(self):
        def fail(optimizer):
            with pytest.raises(ZeroDivisionError), optimizer:
                raise ZeroDivisionError

        self.export(fail)

    def export_and_save(self):
        is_group = self.machine.oracle.placement != "servers"

        def save_and_die(optimizer):
            optimizer.checkpoint()
            if is_group:
                die(optimizer)
            else:
                optimizer._paramo_run.end(Reason.LEAVE, OSError("killed"))

        self.export(save_and_die)

    def interrupt_loop(self):
        """Ctrl-C comes before or after a step, and the loop runs again."""
        machine = self.machine
        seeds = [machine.seed() for _ in range(3)]
        moment = self.random.choice(seeds), self.random.choice([False, True])

        def loop(worker, trained, interrupted_at=None):
            optimizer = worker.optimizer
            for seed in optimizer.batches(seeds):
                if (seed, False) == interrupted_at:
                    raise KeyboardInterrupt
                optimizer.zero_grad()
                worker.model(batch_of(seed, worker.rank)).backward()
                step_and_save(optimizer)
                trained.append(seed)
                if (seed, True) == interrupted_at:
                    raise KeyboardInterrupt

        def work(worker):
            trained = []
            epoch = worker.optimizer.epoch
            with pytest.raises(KeyboardInterrupt):
                loop(worker, trained, moment)
            assert worker.optimizer.epoch == epoch
            loop(worker, trained)
            assert (trained, worker.optimizer.epoch) == (seeds, epoch + 1)

        machine.on_workers(work)
        for seed in seeds:
            machine.oracle.step(seed, machine.size)
        machine.sharing.note_training()
        machine.is_idle_restart = False

    def rerun(self):
        machine = self.machine
        machine.train()
        oracle = machine.oracle
        options = {"existing": "resume"}
        if oracle.label:
            options = {"existing": oracle.existing, "run": oracle.label}
        machine.start(machine.name, oracle, machine.seed(), **options)

    def rerun_with_reset(self):
        """With a label, only a new label resets."""
        machine = self.machine
        machine.train()
        old = machine.oracle
        options = {"run": machine.new_name()} if old.runs else {}
        machine.start_anew(
            machine.name, old.users, old.runs, existing="reset", **options
        )
