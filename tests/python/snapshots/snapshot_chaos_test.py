"""Kills each role in each phase of a snapshot that is taken under load.

PARAMO_CHAOS_SEEDS is a seed or FIRST-LAST. A seed fixes the order of the
faults, their victims and their points, but not the scheduling of processes.
Without it, each kind of client is killed in only one phase, to save time.
"""

import contextlib
import itertools
import os
import random
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from snapshot_load import DIM, PAIRED, Client, counts_after
from support.processes import started
from support.storage_cluster import FAILOVER, StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

SEEDS = [int(s) for s in os.environ.get("PARAMO_CHAOS_SEEDS", "1").split("-")]
ROLES = ["server", "coordinator", "requester", "writer", "worker"]
# The points of each phase. A client is killed while one of them is held.
PHASES = {
    "cut": ["server.snapshot.held", "coordinator.snapshot.held",
            "server.snapshot.captured"],
    "write": ["coordinator.snapshot.cut", "server.snapshot.writing",
              "server.snapshot.written"],
    "commit": ["coordinator.snapshot.written",
               "coordinator.snapshot.committed"],
}
FAULTS = list(itertools.product(ROLES, PHASES))
if "PARAMO_CHAOS_SEEDS" not in os.environ:
    FAULTS = [*itertools.product(["server", "coordinator"], PHASES),
              ("requester", "write"), ("writer", "cut"), ("worker", "cut")]


class Chaos:
    def __init__(self, stack, root, seed):
        self.stack, self.root = stack, root
        self.random = random.Random(seed)
        self.store = root / "store"
        self.bounds = {}  # snapshot -> client -> fewest and most pushes
        self.fewest = {}  # client -> pushes acknowledged before the last cut
        self.clients = []
        self.servers = stack.enter_context(
            StorageCluster(root / "cluster", servers=3, shards=4,
                           failure_timeout=FAILOVER))
        self.servers.start()
        self.cluster = stack.enter_context(paramo.connect(self.servers.address))
        self.wait_until_healthy()
        for name, budget in [("hot", 0), ("cold", 1 << 15), ("model", 0)]:
            self.cluster.table(name, dim=DIM, rule=paramo.SGD(lr=1),
                               memory_budget=budget)
        # The first worker is never killed, so no round is empty.
        self.first_worker = self.spawn("worker", "model")
        self.worker = self.spawn("worker", "model")
        self.writers = [self.spawn("writer", name) for name in ("hot", "cold")]
        self.wait_until_healthy()
        with self.full_load():
            wait_until(lambda: any(
                self.servers.metric(name, "paramo_rows_evicted_total")
                for name in self.servers.servers))

    def spawn(self, role, table):
        client = Client(role, self.servers.address, table, len(self.clients),
                        self.root)
        self.stack.callback(client.stop)
        self.clients.append(client)
        return client

    def wait_until_healthy(self):
        self.servers.settle()
        self.wait_for_pushes()

    def wait_for_pushes(self):
        before = {c: c.acknowledged for c in self.clients if not c.killed}
        wait_until(lambda: all(c.acknowledged > n for c, n in before.items()))

    def listed(self):
        return {info.name for info in paramo.SnapshotStore(self.store).list()}

    @contextlib.contextmanager
    def recording(self, name):
        yield
        self.bounds[name] = {client: (self.fewest.get(client, 0), client.begun)
                             for client in self.clients}

    def hurry(self, is_hurried):
        for client in self.clients:
            client.hurry(is_hurried)

    @contextlib.contextmanager
    def full_load(self):
        """Outside this block, the clients pause to save processor time."""
        self.hurry(True)
        self.wait_for_pushes()
        yield
        self.hurry(False)

    @contextlib.contextmanager
    def loaded_until(self, point, start):
        """Calls `start` to request a snapshot, and yields at `point`.

        The load is full from just before the cut to the end of the block.
        """
        faults = self.servers.faults
        with (faults.hold(point) as hold,
              faults.hold("coordinator.snapshot.begun") as begun):
            request = start()
            begun.wait()
            with self.full_load():
                self.fewest = {c: c.acknowledged for c in self.clients}
                begun.release()
                self.held = hold.wait()
                yield request

    def snapshot(self, name):
        def start():
            return pool.submit(self.cluster.snapshot, name, self.store)

        with self.recording(name), ThreadPoolExecutor() as pool:
            with self.loaded_until(PHASES["commit"][0], start) as request:
                pass
            request.result()

    def snapshot_with_fault(self, role, phase):
        def start():
            return self.stack.enter_context(started([
                binary("paramo"), "snapshot", "create", name,
                f"--to={self.store}", f"--address={self.servers.address}",
                f"--timeout={TIMEOUT}s"]))

        name = f"{role}-{phase}"
        point = self.random.choice(PHASES[phase])
        print(f"killing a {role} at {point}")
        with self.recording(name):
            with self.loaded_until(point, start) as self.requester:
                recover = getattr(self, f"kill_{role}")()
                self.hurry(False)
                if role in ("server", "coordinator"):
                    self.verify_listed()
            if recover:
                recover()
            assert self.requester.wait(2 * TIMEOUT) == 0 or role == "requester"
            wait_until(lambda: name in self.listed())
        self.servers.start()
        self.wait_until_healthy()

    def verify_listed(self):
        """Whatever is listed just after a crash must be complete."""
        for name in self.listed():
            paramo.SnapshotStore(self.store).verify(name)

    # Each kill returns what is to be done after the point is released.

    def kill_server(self):
        held = [name for name in self.servers.servers
                if self.servers.processes[name].pid == self.held]
        self.servers.kill(self.random.choice(held or self.servers.servers))
        return self.random.choice([self.servers.start, None])

    def kill_coordinator(self):
        self.servers.kill("coordinator")
        return self.servers.start

    def kill_requester(self):
        self.requester.kill()

    def kill_writer(self):
        victim = self.writers.pop(self.random.randrange(2))
        victim.kill()
        return lambda: self.writers.append(self.spawn("writer", victim.table))

    def kill_worker(self):
        self.worker.kill()
        return self.replace_worker

    def replace_worker(self):
        # Rounds continue once the worker's lease has expired.
        wait_until(lambda: self.first_worker.acknowledged > self.worker.begun)
        self.worker = self.spawn("worker", "model")

    def check(self, target, name):
        info = target.restore(name, self.store, overwrite=True)
        fewest, most = self.bounds[name][self.first_worker]
        assert fewest <= info.jobs["train"] <= most, name
        np.testing.assert_array_equal(
            target.table("model").pull(PAIRED), info.jobs["train"], name)
        torn = 0
        for client, (fewest, most) in self.bounds[name].items():
            if client.table == "model":
                continue
            rows = target.table(client.table).pull(client.keys)
            low, high = int(rows[PAIRED].min()), int(rows[PAIRED].max())
            assert fewest <= low <= high <= most, name
            assert (counts_after(low) <= rows.T).all(), name
            assert (rows.T <= counts_after(high)).all(), name
            if low != high:
                # Only the last pushes of a killed client may be incomplete.
                assert client.killed and low >= client.acknowledged, name
                torn += 1
        assert bool(torn) == bool(info.warnings), name


@pytest.mark.parametrize("seed", range(SEEDS[0], SEEDS[-1] + 1))
def test_every_listed_snapshot_restores_to_a_consistent_cut(tmp_path, seed):
    print(f"seed {seed}, {len(FAULTS)} faults")
    with contextlib.ExitStack() as stack:
        chaos = Chaos(stack, tmp_path, seed)
        chaos.snapshot("first")
        for role, phase in chaos.random.sample(FAULTS, len(FAULTS)):
            chaos.snapshot_with_fault(role, phase)
            chaos.snapshot(f"after-{role}-{phase}")

    assert chaos.listed() == set(chaos.bounds)
    # A coordinator that dies just after a commit leaves the marker to expire.
    manifests = b"".join(path.read_bytes()
                         for path in chaos.store.glob("manifests/*.manifest"))
    for marker in chaos.store.glob("pending/[!.]*"):
        assert int(marker.name, 16).to_bytes(8, "little") in manifests
    with StorageCluster(tmp_path / "target", shards=2) as servers:
        servers.start()
        with paramo.connect(servers.address) as target:
            for name in chaos.bounds:
                chaos.check(target, name)
