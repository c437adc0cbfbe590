"""Random operations and faults, after which only the cluster's advice heals.

Every row must be exact, unless the guarantees allow a loss and the cluster has
recorded it. No erased key may return, and every snapshot must restore.
PARAMO_CHAOS_SEEDS is a seed or FIRST-LAST. Each such seed also
goes through all of situations.py. A seed fixes the cluster and the steps, but
not the scheduling of processes.
"""

import dataclasses
import os
import random
import shutil
import time

import pytest
import situations
from counted_load import CountedLoad
from healing import Healer
from operated_cluster import OperatedCluster
from operated_site import Site
from operations import WEIGHTS, Operations
from support.processes import THRIFTY_GO

SEEDS = [int(s) for s in os.environ.get("PARAMO_CHAOS_SEEDS", "6").split("-")]
IS_SOAK = "PARAMO_CHAOS_SEEDS" in os.environ
STEPS = 24 if IS_SOAK else 16
TABLES = [  # the weakest first
    ["logged"],
    ["synced"],
    ["logged", "synced"],
    ["replicated", "logged", "synced"],
]


@dataclasses.dataclass
class Shape:
    servers: int
    replicas: int
    zones: str
    etcd: bool
    tables: list
    coordinator_flags: list
    server_flags: list


def choose_shape(seed):
    """Every second seed has zones, and every third has etcd."""
    choose = random.Random(seed).choice
    return Shape(
        servers=choose([3, 3, 4, 5]),
        replicas=choose([2, 2, 2, 3]),
        zones="" if seed % 2 else "abc",
        etcd=seed % 3 == 0,
        tables=choose(TABLES),
        coordinator_flags=[
            *("--balance-after=1s", "--crash-grace=3s"),
            choose(["--restart-grace=3s", "--restart-grace=5m"]),
            *choose([[], ["--recover-after-power-loss"]]),
        ],
        server_flags=[
            "--flush-interval=2s",
            choose(["--log-segment-bytes=64KiB"] * 3 + ["--disk-limit=256MiB"]),
        ],
    )


def choose_steps(seed):
    rng = random.Random(f"{seed} steps")
    steps = rng.choices(list(WEIGHTS), list(WEIGHTS.values()), k=STEPS)
    for situation in situations.NAMES if IS_SOAK else []:
        steps.insert(rng.randrange(len(steps) + 1), situation)
    return steps


def operate(site, seed):
    rng = random.Random()
    healer = Healer(site, random.Random(f"{seed} advice"))
    operations = Operations(site, healer, rng)
    rare = situations.Situations(site, healer, operations, rng)
    rng.seed(f"{seed} first snapshot")
    healer.heal()
    operations.backups.take_snapshot()
    for number, step in enumerate(choose_steps(seed)):
        rng.seed(f"{seed} {number}")
        name = rng.choice(site.cluster.servers)
        site.note(f"step {number}: {step} {name}")
        if step in situations.NAMES:
            rare.run(step, name)
        else:
            getattr(operations, step)(name)
        time.sleep(rng.choice([0, 0, 0.2, 0.5, 1.5]))
        healer.check_processes()
    operations.copy_while_erasing(None)
    operations.backups.check_all()


@pytest.mark.parametrize("seed", range(SEEDS[0], SEEDS[-1] + 1))
def test_the_advice_always_leads_back_to_health(tmp_path, monkeypatch, seed):
    shape = choose_shape(seed)
    print(f"seed {seed}: {shape}")
    if shape.etcd and shutil.which("etcd") is None:
        pytest.skip("etcd is not installed")
    for name, value in THRIFTY_GO.items():
        monkeypatch.setenv(name, value)
    with OperatedCluster(
        tmp_path / "cluster",
        servers=shape.servers,
        replicas=shape.replicas,
        zones=shape.zones,
        etcd=shape.etcd,
    ) as cluster:
        cluster.coordinator_flags = shape.coordinator_flags
        cluster.flags += shape.server_flags
        cluster.start()
        load = CountedLoad(cluster.address, shape.tables, seed)
        try:
            load.start()
            operate(Site(cluster, load), seed)
        finally:
            load.stop()
    print(f"seed {seed}: {load.pushes} pushes, {len(load.errors)} failed calls")
    shutil.rmtree(tmp_path / "cluster")
