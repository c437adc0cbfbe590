"""Groups whose members and coordinator are killed, stopped and replaced."""

import os
import random
import signal
from pathlib import Path

import pytest
from support.forked_python import FORKED_PYTHON
from support.processes import freeze, spawn
from support.storage_cluster import StorageCluster
from support.waiting import TIMEOUT, wait_until


class Members:
    """Processes of collective_member.py, which checks its own state."""

    def __init__(self, address, directory):
        self.directory = directory
        self.command = [
            *FORKED_PYTHON,
            Path(__file__).with_name("collective_member.py"),
            address,
            "faults",
            directory / "stop",
        ]
        self.outputs = {}
        self.running = []
        self.generation = self.step = 0

    def start(self):
        path = self.directory / f"member-{len(self.outputs)}"
        command = [*self.command, path.with_suffix(".pid")]
        self.running.append(spawn(command, log=path, stderr=None))
        self.outputs[self.running[-1]] = path

    def pid(self, member):
        return int(self.outputs[member].with_suffix(".pid").read_text())

    def last_lines(self):
        return {
            ("0 0 0\n" + self.outputs[member].read_text()).split("\n")[-2]
            for member in self.running
        }

    def await_generation(self):
        """Waits until the running members train in a newer generation."""

        def formed():
            assert all(member.poll() is None for member in self.running)
            line, *others = self.last_lines()
            generation, size, step = map(int, line.split())
            if (
                others
                or generation <= self.generation
                or size != len(self.running)
            ):
                return False
            assert step > self.step
            self.generation, self.step = generation, step
            return True

        wait_until(formed)

    def finish(self):
        (self.directory / "stop").touch()
        assert all(member.wait(TIMEOUT) == 0 for member in self.running)
        assert len(self.last_lines()) == 1


@pytest.fixture
def servers(tmp_path):
    with StorageCluster(tmp_path) as servers:
        servers.start()
        yield servers


@pytest.fixture
def members(servers, tmp_path):
    members = Members(servers.address, tmp_path)
    try:
        for _ in range(3):
            members.start()
        members.await_generation()
        yield members
    finally:
        for member in members.outputs:
            member.kill()
            member.wait()


def test_state_survives_faults_in_random_order(servers, members):
    seed = int(os.environ.get("PARAMO_SEED", "1"))
    print("seed", seed)
    rng = random.Random(seed)
    for fault in rng.sample(["kill", "stop", "interrupt", "coordinator"], 4):
        victim = members.running.pop(rng.randrange(3))
        if fault == "coordinator":
            servers.kill("coordinator")
        signals = {"stop": signal.SIGSTOP, "interrupt": signal.SIGINT}
        os.kill(members.pid(victim), signals.get(fault, signal.SIGKILL))
        servers.start()
        members.await_generation()
        if fault == "stop":
            os.kill(members.pid(victim), signal.SIGCONT)
            members.running.append(victim)
        else:
            members.start()
        members.await_generation()
    members.finish()


def test_ctrl_c_ends_a_wait_that_nothing_else_can(servers, members):
    servers.kill("coordinator")
    freeze(members.pid(members.running[0]))
    for member in members.running[1:]:
        os.kill(members.pid(member), signal.SIGINT)
        assert member.wait(TIMEOUT) == -signal.SIGINT
