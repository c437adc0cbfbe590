"""The state machine's actions on labelled runs, and its ways to end a run."""

import pytest
import torch
from life_model import batch_of
from support.replicas import die

import paramo
import paramo.torch


class RunActions:
    """Once a model has had a labelled run, all its later runs have labels."""

    def __init__(self, machine):
        self.machine, self.random = machine, machine.random

    def choices(self):
        if self.machine.name:
            return [self.fail, self.interrupt, self.abandon, self.nan_batch]
        return [self.new_run, self.new_run, self.retry]

    def check(self):
        machine = self.machine
        for name, oracle in machine.oracles.items():
            shown = machine.admin.models.show(name)
            assert (shown["run"], shown["runs"]) == (oracle.label, oracle.runs)
        if machine.name and (oracle := machine.oracle).runs:
            found = {x.optimizer.run_steps for x in machine.workers}
            expected = oracle.steps - oracle.runs[-1]["first_step"]
            assert found == {expected}, (found, expected)

    def end_with(self, error):
        """Leaves the `with` block, perhaps in the middle of a step."""
        self.machine.train()
        seed, is_in_step = self.machine.seed(), self.random.random() < 0.5
        # Only dense layers on the workers keep the buffers of the last step.
        is_in_step &= self.machine.oracle.placement != "servers"
        self.machine.log.append(f"({is_in_step=})")

        def leave(worker):
            with pytest.raises(type(error)), worker.optimizer:
                if is_in_step:
                    worker.optimizer.zero_grad()
                    worker.model(batch_of(seed, worker.rank)).backward()
                raise error

        self.machine.on_workers(leave)
        self.machine.end_workers()

    # Actions

    def new_run(self):
        machine = self.machine
        oracle = machine.oracles[name := machine.any_model()]
        label = machine.new_name()
        machine.start(
            name, oracle, machine.seed(), existing="resume", run=label
        )

    def retry(self):
        """A run that has finished or was replaced changes nothing."""
        machine = self.machine
        oracle = machine.oracles[name := machine.any_model()]
        over = oracle.runs[:-1] if oracle.is_restartable else oracle.runs
        if not over:
            return
        run = self.random.choice(over)
        expected = pytest.raises(paramo.FailedPrecondition, match="has since")
        if run["finished"]:
            expected = pytest.raises(paramo.torch.RunFinished, match="^0$")
        with expected:
            machine.start(
                name, oracle, machine.seed(), existing="reset", run=run["name"]
            )
        machine.end_workers()

    def fail(self):
        self.end_with(ZeroDivisionError())

    def interrupt(self):
        self.end_with(KeyboardInterrupt())

    def abandon(self):
        """At exit, the connection closes while the optimizer is open."""
        machine = self.machine
        machine.train()
        machine.on_workers(lambda worker: worker.cluster.close())
        if machine.oracle.placement != "servers":  # its group ends with it
            machine.on_workers(lambda worker: die(worker.optimizer))
        machine.end_workers()

    def nan_batch(self):
        """`replicate` applies it, so that run ends and returns to its save."""
        machine = self.machine
        *inputs, labels = batch_of(machine.seed(), 0)

        def backward(worker):
            worker.optimizer.zero_grad()
            # In training mode, the forward pass itself would change buffers.
            worker.model.eval()((*inputs, labels * torch.nan)).backward()
            worker.model.train()

        def refuse(worker):
            backward(worker)
            with pytest.raises(paramo.InvalidArgument, match="NaN"):
                worker.optimizer.step()

        def apply(worker):
            with pytest.raises(ZeroDivisionError), worker.optimizer:
                worker.optimizer.checkpoint()
                backward(worker)
                worker.optimizer.step()
                assert worker.model.twin.bias.isnan().all()
                raise ZeroDivisionError

        if machine.oracle.placement == "replicate":
            machine.on_workers(apply)
            machine.end_workers()
        else:
            machine.on_workers(refuse)
            machine.oracle.steps += 1  # a skipped batch counts as a step
