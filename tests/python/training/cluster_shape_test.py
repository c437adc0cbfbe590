"""One worker's model does not depend on the shape of its cluster.

A seed draws a cluster, and for each job the durability, the transport and
whether rows are evicted. Every job must give the bits of `bsp` on one server.
"""

import json
import os
import random
from pathlib import Path

import numpy as np
import pytest
from support import processes
from support.fashion import copy_fashion
from support.processes import finish
from support.storage_cluster import StorageCluster
from support.waiting import wait_until
from support.worker_runs import JOB, run

from paramo.local import binary

# Only under the gated policies do the servers hold a pull for the last push.
GATED, UNGATED = ["ssp:0", "bsp", "round:1"], ["async", "ssp:2"]
STEPS = 12  # of one epoch
CLICKS = {
    "format": "csv",
    "file": "train.csv",
    "test_file": "test.csv",
    "label": "y",
    "categorical": "*",
    "global_batch": 512,
}
IMAGES = {"format": "idx", "dir": ".", "global_batch": 16}
# Steps are large enough for shared memory.
DEEPFM = {"kind": "deepfm", "dim": 16, "hidden": [8], "l2": 1}
MLP = {"kind": "mlp", "layers": [784, 32, 10]}
ADAM = {"rule": "adam", "lr": 0.01}
ADAGRAD = {"rule": "adagrad", "lr": 0.05}
MODELS = {
    "deepfm": {"data": CLICKS, "model": DEEPFM},
    "mlp": {"data": IMAGES, "model": MLP},
    "logistic": {
        "data": CLICKS,
        "model": {"kind": "logistic"},
        "optimizer": ADAGRAD,
    },
    "sign": {"data": IMAGES, "model": MLP, "compress": "sign"},
    # These pulls cannot travel with a push.
    "f16": {"data": CLICKS, "model": DEEPFM, "compress": "f16"},
}


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """Some keys occur in every batch, and most keys occur in only one."""
    folder = tmp_path_factory.mktemp("data")
    copy_fashion(folder, STEPS * IMAGES["global_batch"], 16)
    shape = STEPS * CLICKS["global_batch"], 6
    ids = (20_000 ** np.random.default_rng(1).random(shape)).astype(int)
    rows = np.column_stack([ids[:, 0] % 2, ids])
    for file, part in ("train.csv", rows), ("test.csv", rows[:50]):
        header = "y,a,b,c,d,e,f"
        np.savetxt(folder / file, part, "%d", ",", header=header, comments="")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        yield folder


@pytest.fixture(scope="module")
def expected(folder, address):
    """The weights of each model."""
    weights = {}
    for model in MODELS:
        write(model, job=model, sync="bsp")
        run(JOB, f"--address={address}", "--threads=1", "--save-weights=m.npz")
        weights[model] = load_weights()
    return weights


def write(model, **keys):
    job = {"workers": 1, "epochs": 2, "optimizer": ADAM} | MODELS[model] | keys
    Path("job.yaml").write_text(json.dumps(job))


def load_weights():
    with np.load("m.npz") as arrays:
        # The other arrays have times and the job's settings.
        names = [x for x in arrays if arrays[x].dtype == np.float32]
        assert names
        return {name: arrays[name] for name in names}


def evict(nodes, table):
    """Gives the table a small budget, and waits until rows have left."""

    def count():
        metric = "paramo_rows_evicted_total"
        return sum(nodes.metric(server, metric) for server in nodes.servers)

    before = count()
    nodes.cli("table", "alter", table, "--memory-budget=64KiB")
    wait_until(lambda: count() > before, period=0.1)


def train(nodes, *, shm, evicted_table):
    """Evicts rows after the first epoch, so that the second one needs them."""
    command = [binary("paramo-worker"), JOB, f"--address={nodes.address}"]
    command += ["--threads=1", "--lease=60s", "--save-weights=m.npz"]
    variables = os.environ | nodes.faults.environment | {"PARAMO_SHM": shm}
    with (
        nodes.faults.hold("worker.pull.after", allowed=STEPS) as hold,
        processes.started(command, env=variables, **processes.PIPED) as worker,
    ):
        if evicted_table:
            hold.wait()
            evict(nodes, evicted_table)
        hold.release()
        finish(worker)
    return load_weights()


@pytest.mark.parametrize(
    "seed",
    [0, 1, *(pytest.param(x, marks=pytest.mark.soak) for x in range(2, 18))],
)
def test_one_worker_trains_the_same_model(expected, tmp_path, seed):
    draw = random.Random(seed)
    replicas = (2, 3, 1)[seed % 3]
    shape = {
        "servers": replicas + draw.randrange(2),
        "shards": draw.choice([1, 2, 8]),
        "coordinator_flags": [f"--replicas={replicas}"],
    }
    with StorageCluster(tmp_path, **shape) as nodes:
        nodes.start()
        nodes.settle()
        jobs = [(x, UNGATED[(seed + i) % 2]) for i, x in enumerate(MODELS)]
        jobs += [(draw.choice(list(MODELS)), sync) for sync in GATED]
        for turn, (model, sync) in enumerate(jobs):
            durability = draw.choice(["replicated", "logged", "synced"])
            shm = draw.choice(["on", "off"])
            name = f"job{turn}"
            write(model, job=name, sync=sync, tables={"durability": durability})
            evicts = MODELS[model]["model"] is DEEPFM and draw.random() < 0.7
            table = f"{name}.key_rows" if evicts else None

            weights = train(nodes, shm=shm, evicted_table=table)

            case = f"{shape} {model} {sync} {durability} {shm=} {evicts=}"
            np.testing.assert_equal(weights, expected[model], case)
