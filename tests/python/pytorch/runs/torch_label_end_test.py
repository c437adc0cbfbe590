"""A labelled run ends although a worker is killed just before its end."""

import contextlib
import signal

import pytest
from support.storage_cluster import StorageCluster
from support.waiting import wait_until

import paramo
from paramo.internal import Link

pytest.importorskip("torch", reason="torch is not installed")

from pytorch.fixtures.count_model import WAIT, Program, Worker


class Launcher:
    def __init__(self, nodes, admin, stack, placement):
        self.nodes, self.admin, self.stack = nodes, admin, stack
        self.program = Program("m", placement, examples=12, workers=2, run="a")

    def start(self):
        worker = Worker(self.nodes.address, self.program, self.nodes.faults)
        self.stack.callback(worker.send, signal.SIGKILL)
        worker.allow(10**9)
        return worker

    @contextlib.contextmanager
    def kill_one_at_the_end(self):
        """Yields the other worker, which closes after the block."""
        with self.nodes.faults.hold("run.close.finishing") as hold:
            victim, survivor = self.start(), self.start()
            wait_until(lambda: len(hold.held) == 2)
            victim.send(signal.SIGKILL)
            victim.join()
            yield survivor

    def count_live(self):
        return sum(x.is_live for x in Link(self.admin).sessions("m-job"))

    def is_finished(self):
        assert (self.program.counts(self.admin) == 1).all()
        return self.admin.models.show("m")["runs"][0]["finished"]


@pytest.fixture
def launcher(tmp_path, placement):
    with StorageCluster(tmp_path) as nodes, contextlib.ExitStack() as stack:
        nodes.start()
        admin = stack.enter_context(paramo.connect(nodes.address, timeout=WAIT))
        yield Launcher(nodes, admin, stack, placement)


# Under bsp, the replacement's first pull waits for the expiry.
@pytest.mark.parametrize("placement", ["async"])
def test_a_replacement_ends_the_run_within_the_old_lease(launcher):
    faults = launcher.nodes.faults
    with faults.hold("coordinator.lease.expiry"):
        with launcher.kill_one_at_the_end() as survivor:
            pass
        assert survivor.join() == 0
        assert not launcher.is_finished()
        with faults.hold("run.close.finishing") as closing:
            replacement = launcher.start()
            closing.wait()
    assert replacement.join() == 0
    assert launcher.is_finished()


@pytest.mark.parametrize("placement", ["bsp", "async"])
def test_a_worker_exits_if_its_run_ends_before_it_joins(launcher):
    with contextlib.ExitStack() as stack:
        with launcher.kill_one_at_the_end() as survivor:
            admitted = launcher.nodes.faults.hold("run.start.admitted")
            stack.enter_context(admitted)
            replacement = launcher.start()
            admitted.wait()
            wait_until(lambda: launcher.count_live() == 1)
        assert survivor.join() == 0
    assert replacement.join() == 0
    assert not replacement.shared.is_open
    assert launcher.is_finished()
