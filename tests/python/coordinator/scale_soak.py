"""Runs 32 servers and 64 workers, replaces workers, adds servers, loses a zone,
and counts every push.

Each worker has its own keys on all shards, and pushes -1 to them under SGD with
a rate of 1. A row's value is therefore the number of pushes that it has had.
"""

import multiprocessing
import os
import random
import time

import numpy as np
from support.storage_cluster import StorageCluster
from support.waiting import wait_until

import paramo

SEED = int(os.environ.get("PARAMO_SCALE_SEED", "1"))
SERVERS, ADDED, ZONES, SHARDS = 32, 8, 4, 256
WORKERS, REPLACED = 64, 16
KEYS = 1024  # of each worker
PATIENCE = 900  # seconds; all processes may share two processors
# A coordinator that waits for a processor declares no deaths meanwhile, so the
# other processes run at a lower priority.
NICENESS = 15


def keys_of(worker):
    return np.arange(worker * KEYS, (worker + 1) * KEYS, dtype=np.uint64)


def open_table(cluster):
    return cluster.table("counts", dim=1, rule=paramo.SGD(lr=1))


class Fleet:
    """The workers' processes, and their counts in shared memory."""

    def __init__(self, address):
        self.address = address
        self.context = multiprocessing.get_context("fork")
        size = WORKERS + REPLACED
        self.sent = self.context.RawArray("q", size)
        self.acknowledged = self.context.RawArray("q", size)
        self.longest_step = self.context.RawArray("d", size)
        self.must_leave = self.context.RawArray("b", size)
        self.processes = {}
        self.started = 0
        self.killed = set()

    def start(self, count):
        for worker in range(self.started, self.started + count):
            process = self.context.Process(target=self.work, args=(worker,))
            process.start()
            self.processes[worker] = process
        self.started += count

    def work(self, worker):
        os.nice(NICENESS)
        keys, gradients = keys_of(worker), np.full((KEYS, 1), -1, np.float32)
        with (
            paramo.connect(self.address, deadline=300, timeout=300) as cluster,
            cluster.job(
                "soak", sync=paramo.SSP(2), workers=WORKERS, lease=20
            ) as job,
        ):
            table = open_table(cluster)
            while not self.must_leave[worker]:
                began = time.monotonic()
                assert (table.pull(keys) == self.sent[worker]).all()
                self.sent[worker] += 1
                table.push(keys, gradients)
                self.acknowledged[worker] += 1
                job.clock()
                if self.sent[worker] > 1:  # the first step includes the join
                    self.longest_step[worker] = max(
                        self.longest_step[worker], time.monotonic() - began
                    )

    def await_steps(self, count):
        goals = {x: self.acknowledged[x] + count for x in self.processes}

        def is_done():
            assert all(x.is_alive() for x in self.processes.values())
            return all(self.acknowledged[x] >= goals[x] for x in goals)

        wait_until(is_done, 0.5, within=PATIENCE)

    def dismiss(self, workers):
        for worker in workers:
            self.must_leave[worker] = 1
        for worker in workers:
            self.processes[worker].join(PATIENCE)
            assert self.processes.pop(worker).exitcode == 0

    def kill(self, workers):
        for worker in workers:
            process = self.processes.pop(worker)
            process.kill()
            process.join()
            self.killed.add(worker)


class ZonedCluster(StorageCluster):
    def zone_of(self, name):
        return self.servers.index(name) % ZONES

    def launch(self, name):
        super().launch(name, f"--name={name}", f"--zone=z{self.zone_of(name)}")

    def add_servers(self, count):
        first = len(self.servers) + 1
        names = [f"server-{x}" for x in range(first, first + count)]
        self.servers += names
        for name in names:
            self.launch(name)
        return names

    def led_shards(self, names):
        led = {x["name"]: x["shards"] for x in self.cli("status")["servers"]}
        return [led.get(name, 0) for name in names]


def check_counts(fleet):
    """Only a killed worker's last push may have reached some shards only."""
    with paramo.connect(fleet.address, deadline=300) as cluster:
        table = open_table(cluster)
        for worker in range(fleet.started):
            sent, acknowledged = fleet.sent[worker], fleet.acknowledged[worker]
            assert sent == acknowledged or worker in fleet.killed
            counts = set(table.pull(keys_of(worker)).flat)
            assert counts <= {acknowledged, sent}, worker


def run_phases(cluster, fleet):
    """Yields the name of each phase when that phase is complete."""
    choices = random.Random(SEED)
    fleet.start(WORKERS)
    fleet.await_steps(3)
    yield f"{WORKERS} workers took three steps each"

    leaving = choices.sample(sorted(fleet.processes), REPLACED)
    fleet.kill(leaving[::2])
    fleet.dismiss(leaving[1::2])
    fleet.start(REPLACED)
    fleet.await_steps(3)
    yield f"{REPLACED} workers were replaced, half of them after SIGKILL"

    added = cluster.add_servers(ADDED)
    wait_until(
        lambda: min(cluster.led_shards(added)) >= SHARDS // SERVERS - 1,
        2,
        within=PATIENCE,
    )
    # A server that lags behind the cluster state ignores its new peers.
    assert "is broken" not in cluster.output("coordinator")
    yield f"{ADDED} added servers lead their share"

    zone = choices.randrange(ZONES)
    lost = [x for x in cluster.servers if cluster.zone_of(x) == zone]
    cluster.kill(*lost)
    fleet.await_steps(3)
    yield f"the workers continued after the loss of zone {zone}"

    cluster.settle()
    fleet.await_steps(1)
    servers = cluster.cli("status")["servers"]
    assert {x["name"] for x in servers if x["status"] == "down"} == set(lost)
    yield "every shard has two replicas again"

    fleet.dismiss(list(fleet.processes))
    check_counts(fleet)
    yield f"all {sum(fleet.acknowledged)} pushes were applied once"


def soak_a_large_cluster_counts_every_push(tmp_path, monkeypatch):
    print(f"PARAMO_SCALE_SEED={SEED}")
    monkeypatch.setenv("PARAMO_SHM", "off")
    with ZonedCluster(
        tmp_path,
        servers=SERVERS - ADDED,
        shards=SHARDS,
        failure_timeout="20s",  # 96 processes may wait for two processors
        coordinator_flags=["--replicas=2", "--balance-after=10s"],
        wrapper=["nice", f"--adjustment={NICENESS}"],
        flags=[
            "--memory-limit=512MiB",
            "--threads=1",
            "--register-timeout=5m",
            "--connections-per-peer=8192",
        ],
    ) as cluster:
        cluster.start()
        fleet = Fleet(cluster.address)
        began = time.monotonic()
        try:
            for phase in run_phases(cluster, fleet):
                print(f"{time.monotonic() - began:5.0f} s: {phase}", flush=True)
        finally:
            fleet.kill(list(fleet.processes))
        print(f"the longest step took {max(fleet.longest_step):.1f} s")
