"""paramo-worker and paramo demo with strategy gossip."""

import contextlib
import json
import os
import subprocess

import numpy as np
import pytest
from collectives.strategy_test import data as data
from support.processes import PIPED, started
from support.waiting import TIMEOUT

from paramo.local import binary



class Job(contextlib.ExitStack):
    def __init__(self, root, images):
        super().__init__()
        self.root, self.images = root, images

    def write(self, **changes):
        (self.root / "job.yaml").write_text(
            json.dumps(
                {
                    "job": "test",
                    "strategy": "gossip",
                    "workers": 3,
                    "epochs": 30,
                    "model": {"kind": "mlp", "layers": [16, 8, 2]},
                    "data": {
                        "format": "idx",
                        "dir": str(self.images),
                        "global_batch": 48,
                    },
                    "optimizer": {"rule": "momentum", "lr": 0.05},
                    **changes,
                }
            )
        )

    def start(self, *flags):
        worker = self.enter_context(
            started(
                [
                    binary("paramo-worker"),
                    "--job=job.yaml",
                    "--json=-",
                    "--save-weights=weights.npz",
                    *flags,
                ],
                cwd=self.root,
                **PIPED,
            )
        )
        return worker

    def form(self, *flags):
        seed = self.start(*flags)
        seeds = f"--seeds={event(seed)['address']}"
        return [seed, self.start(seeds, *flags), self.start(seeds, *flags)]

    def weights(self):
        with np.load(self.root / "weights.npz") as arrays:
            return np.concatenate([array.ravel() for array in arrays.values()])


def event(worker, wanted=lambda _: True):
    for line in worker.stdout:
        if wanted(found := json.loads(line)):
            return found
    pytest.fail(worker.stderr.read())


def result(worker):
    found = event(worker, lambda one: one["event"] == "result")
    assert worker.wait(TIMEOUT) == 0
    return found


@pytest.fixture
def job(tmp_path, data):
    with Job(tmp_path, data) as job:
        yield job


def test_asynchronous_peers_learn(job):
    job.write(sync="async")
    assert min(result(worker)["metric"] for worker in job.form()) > 0.9


def test_ring_of_three_follows_the_reference(job):
    # This graph is complete. Only batches that 3 does not divide differ.
    job.write(gossip={"topology": "ring"}, epochs=3)
    results = [result(worker) for worker in job.form()]
    assert sum(one["examples"] for one in results) == 3 * 1003
    weights = job.weights()
    result(job.start("--reference"))
    np.testing.assert_allclose(weights, job.weights(), atol=0.01)


@pytest.mark.parametrize("sync", ["bsp", "async"])
def test_training_outlives_all_of_its_first_peers(job, sync):
    job.write(sync=sync, gossip={"interval": 2}, epochs=200)
    seed, second, third = job.form("--slow-factor=1000")
    event(second, lambda one: one["step"] > 4)
    seed.kill()
    state = event(second, lambda one: one["unreachable"] == 1)
    joiner = job.start(f"--seeds={state['address']}")
    assert event(joiner, lambda one: one["step"])["step"] >= state["step"]
    second.terminate()
    third.kill()
    assert "stopped by a signal" in second.stderr.read()
    assert result(joiner)["metric"] > 0.95


def test_saved_weights_start_a_new_group(job):
    job.write(workers=1)
    result(job.start())
    trained = job.weights()
    job.write(epochs=1, optimizer={"rule": "sgd", "lr": 1e-9})
    for worker in job.form("--load-weights=weights.npz"):
        result(worker)
    np.testing.assert_allclose(job.weights(), trained, atol=1e-6)
    job.write(model={"kind": "softmax", "layers": [16, 2]})
    assert (
        "do not match" in job.start("--load-weights=weights.npz").stderr.read()
    )


def test_only_starting_peers_must_load_the_same_weights(job):
    job.write(workers=1)
    result(job.start())
    trained = job.weights()
    job.write(epochs=100_000)
    load = "--load-weights=weights.npz"
    seed = job.start(load)
    seeds = f"--seeds={event(seed)['address']}"
    for worker in [seed, job.start(seeds, load), job.start(seeds)]:
        assert worker.wait(TIMEOUT) != 0
        assert "starts from different weights" in worker.stderr.read()
    np.testing.assert_array_equal(job.weights(), trained)

    state = event(job.form(load, "--slow-factor=1000")[0])
    joiner = job.start(f"--seeds={state['address']}")
    assert event(joiner, lambda one: one["step"])["step"] > state["step"]


def test_peer_with_another_job_file_is_refused(job):
    job.write()
    address = event(job.start())["address"]
    job.write(seed=2)
    assert "same job file" in job.start(f"--seeds={address}").stderr.read()


@pytest.mark.parametrize(
    "changes, reason",
    [
        ({"sync": "ssp:2"}, "supports sync bsp"),
        ({"sync": "bsp+1"}, "supports sync bsp"),
        ({"optimizer": {"rule": "ftrl", "lr": 1}}, "would undo"),
        (
            {
                "optimizer": {"rule": "sgd", "lr": 1},
                "averaging": {"local_steps": 2},
            },
            "gossip.interval",
        ),
        ({"tables": {"push_codec": "f16"}}, "requires strategy ps"),
        ({"compress": "topk:0.01"}, "compress"),
        ({"gossip": {"topology": "star"}}, "exponential"),
        ({"strategy": "ps", "gossip": {"clip": 1}}, "gossip"),
        (
            {
                "data": {"format": "libsvm", "file": "x", "global_batch": 3},
                "model": {"kind": "logistic"},
            },
            "rows on servers",
        ),
    ],
)
def test_invalid_combination_is_refused_before_training(job, changes, reason):
    job.write(**changes)
    worker = job.start()
    assert reason in worker.stderr.read()
    assert worker.wait(TIMEOUT) == os.EX_CONFIG


def test_demo_passes_with_a_killed_peer():
    demo = subprocess.run(
        [
            binary("paramo"),
            "demo",
            "fashion",
            "--strategy=gossip",
            "--workers=4",
            "--epochs=1",
            "--json=-",
        ],
        stdout=subprocess.PIPE,
        check=True,
        timeout=TIMEOUT,
    )
    found = json.loads(demo.stdout.splitlines()[-1])
    assert (found["servers"], found["worker_deaths"]) == (0, 1)
    assert found["metric"] == pytest.approx(
        found["reference_metric"], abs=0.015
    )
