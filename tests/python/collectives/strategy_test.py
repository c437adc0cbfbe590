"""paramo-worker with strategies allreduce and hybrid, against its reference."""

import contextlib
import functools
import json
import os
import re
import signal
import struct
import subprocess

import numpy as np
import pytest
from support import young_cluster
from support.combinations import covering
from support.fashion import copy_fashion
from support.fault_points import FaultPoints
from support.local_cluster import PatientCluster
from support.processes import PIPED, finish, freeze, spawn, started
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

STRATEGIES = ["allreduce", "hybrid"]
WORKERS = 3

young_clusters, address, cluster = young_cluster.FIXTURES


@pytest.fixture(scope="session")
def data(tmp_path_factory):
    """1,003 examples in each format, so that the last batch is short."""
    root = tmp_path_factory.mktemp("data")
    pixels = np.random.default_rng(1).integers(256, size=(1003, 16), dtype="u1")
    labels = (pixels[:, 0] > pixels[:, 1]).astype("u1")
    for part in ("train", "t10k"):
        (root / f"{part}-images-idx3-ubyte").write_bytes(
            struct.pack(">4I", 0x803, 1003, 4, 4) + pixels.tobytes()
        )
        (root / f"{part}-labels-idx1-ubyte").write_bytes(
            struct.pack(">2I", 0x801, 1003) + labels.tobytes()
        )
    (root / "clicks.svm").write_text(
        "".join(
            f"{label} {1 + row[0] // 16}:1 {20 + row[1] // 16}:1\n"
            for label, row in zip(labels, pixels, strict=True)
        )
    )
    return root


@pytest.fixture(scope="session")
def tiny_fashion(tmp_path_factory):
    """Has the training images for 63 steps of a demo, and 2,500 test images."""
    return copy_fashion(tmp_path_factory.mktemp("tiny"), 8000, 2500)


def run_demo_with_kills(folder, *flags):
    """Returns the result of one epoch in which the demo kills a server.

    The demo polls the progress, and kills any worker before the server. A slow
    worker gives it time, and the job's only save waits for it.
    """
    events = folder / "demo.json"
    command = [binary("paramo"), "demo", *flags, f"--json={events}"]
    command += ["--epochs=1", "--servers=2", "--shards=2", "--slow-factor=4"]
    with (
        FaultPoints() as faults,
        faults.hold("worker.save.written") as save,
        started(command, env=os.environ | faults.environment, **PIPED) as demo,
    ):
        for line in demo.stdout:
            print(line, end="")
            if line.startswith("killed server"):
                save.release()
        finish(demo)
    result = json.loads(events.read_text().splitlines()[-1])
    assert result["recovery_ms"] > 0
    return result


class Job:
    def __init__(self, address, name, data, root):
        self.address, self.name, self.data, self.root = (
            address,
            name,
            data,
            root,
        )
        self.workers = []
        self.faults = FaultPoints(root / "faults")

    def write(
        self,
        strategy,
        *,
        epochs=6,
        rule="rule: momentum, lr: 0.005",
        layers=(16, 3),
        extra="",
        sparse=False,
        checkpoint_steps=7,
        workers=WORKERS,
        batch=48,
    ):
        self.strategy, self.size = strategy, workers
        source = f"format: idx, dir: {self.data}"
        model = f"kind: mlp, layers: {list(layers)}"
        if sparse or strategy == "hybrid":
            source = f"format: libsvm, file: {self.data}/clicks.svm"
            model = "kind: deepfm, dim: 4, hidden: [8]"
        (self.root / "job.yaml").write_text(
            f"job: {self.name}\nstrategy: {strategy}\n"
            f"epochs: {epochs}\nworkers: {workers}\n"
            f"checkpoint_steps: {checkpoint_steps}\n"
            f"data: {{{source}, global_batch: {batch}}}\n"
            f"model: {{{model}}}\n"
            f"optimizer: {{{rule}}}\n{extra}\n"
        )

    def start(self, *flags, count=None, launcher=()):
        count = count or self.size
        for _ in range(count):
            self.workers.append(
                spawn(
                    [
                        *launcher,
                        binary("paramo-worker"),
                        "--job=job.yaml",
                        *flags,
                        f"--address={self.address}",
                        "--save-weights=weights.npz",
                    ],
                    cwd=self.root,
                    env=os.environ | self.faults.environment,
                    log=self.root / f"{len(self.workers)}.log",
                )
            )
        return self.workers[-count:]

    def start_slowly(self):
        """Returns the workers in mid-training, rank 0 first."""
        workers = self.start("--slow-factor=500")
        wait_until(lambda: self.has_evaluated(workers))
        return sorted(workers, key=lambda w: not self.has_evaluated([w]))

    @contextlib.contextmanager
    def in_mid_training(self, start=None):
        """Yields the workers of `start()` after the end of an epoch.

        During the block, they get no further than their next save, or with the
        strategy ps, than their next push.
        """
        point = "push.before" if self.strategy == "ps" else "save.written"
        with self.faults.hold(f"worker.{point}") as hold:
            workers = (start or self.start)()

            def advance():
                held = hold.held  # the log is at least as recent
                if self.has_evaluated(workers):
                    return True
                hold.allow(len(held))
                return False

            wait_until(advance, period=0.005)
            yield workers

    def has_evaluated(self, workers):
        return any("after epoch" in self.log(worker) for worker in workers)

    def log(self, worker):
        return (self.root / f"{self.workers.index(worker)}.log").read_text()

    def state_from(self, origin, worker):
        """The step at which the worker got its state from `origin`."""
        return int(
            re.search(
                rf"step (\d+), with state from {origin}", self.log(worker)
            )[1]
        )

    def finish(self, workers):
        assert [worker.wait(TIMEOUT) for worker in workers] == [0] * len(
            workers
        )
        arrays = np.load(self.root / "weights.npz")
        return {x: arrays[x] for x in arrays if not x.endswith("_last_use")}

    def check(self, workers, tolerance=1e-5, *, slots=True, ignored=()):
        weights = self.finish(workers)
        reference = self.finish(self.start("--reference", count=1))
        assert weights.keys() == reference.keys()
        for key in weights.keys() - ignored:
            values = weights[key]
            if slots or not key.endswith("_slots"):
                np.testing.assert_allclose(values, reference[key], 0, tolerance)


@pytest.fixture
def job(address, name, data, tmp_path):
    job = Job(address, name, data, tmp_path)
    yield job
    for worker in job.workers:
        worker.kill()
        worker.wait()
        print(job.log(worker))


@pytest.mark.parametrize(
    "options",
    [
        {"strategy": "allreduce", "layers": (16, 200, 200, 3)},  # two buckets
        {
            "strategy": "allreduce",
            "rule": "rule: sgd, lr: 0.1",
            "extra": "averaging: {local_steps: 2, rule: nesterov, lr: 0.5}",
        },
        {"strategy": "hybrid"},
        {
            "strategy": "ps",
            "rule": "rule: rowwise_adagrad, lr: 0.01, weight_decay: 0.1, "
            "initial_accumulator_value: 0.1",
            "extra": "tables: {block: 20}",  # the last one is partly unused
        },
    ],
)
def test_weights_match_the_reference(job, options):
    job.write(**options, epochs=2)
    job.check(job.start())


@pytest.mark.parametrize("strategy", ["ps", "allreduce", "pipeline", "tensor"])
def test_derived_blocks_match_the_reference(job, cluster, strategy):
    job.write(
        strategy,
        workers=2,
        epochs=1,
        batch=256,
        layers=(16, 300, 3),
        rule="rule: adam, lr: 0.001",
    )
    job.check(workers := job.start())
    assert cluster.table(f"{job.name}.w0").dim <= 256
    assert not any("continuing" in job.log(worker) for worker in workers)


@pytest.mark.parametrize("strategy", ["ps", "allreduce", "pipeline"])
def test_a_missing_tensor_is_created_only_if_no_tensor_has_rows(
    job, cluster, name, strategy
):
    job.write(strategy, workers=2, epochs=1, batch=256, layers=(16, 30, 3))
    job.finish(job.start())
    cluster.drop(f"{name}.b1")
    (worker,) = job.start(count=1)
    assert worker.wait(TIMEOUT) == 1
    assert f"lacks its table(s) {name}.b1;" in job.log(worker)

    # This is what a worker leaves if it dies while it creates the tensors.
    for table in (cluster.table(f"{name}.{x}") for x in ("w0", "b0", "w1")):
        table.delete(np.concatenate([batch.keys for batch in table.scan()]))
    job.check(job.start())


def test_a_row_wise_rule_gets_the_blocks_of_the_reference(job, cluster):
    job.write("ps", workers=1, epochs=1, rule="rule: rowwise_adagrad, lr: 0.01")
    job.check(job.start())
    assert cluster.table(f"{job.name}.b0").dim == 4096


def test_top_k_gets_wide_blocks_only_for_new_tensors(job, cluster, name):
    def train(extra):
        job.write("ps", workers=1, epochs=1, layers=(16, 300), extra=extra)
        job.finish(job.start())
        return cluster.table(f"{job.name}.w0").dim

    assert train("compress: 'topk:0.1'") == 4096
    job.name = f"{name}-narrow"
    assert train("tables: {block: 128}") == 128
    assert train("compress: 'topk:0.1'") == 128


@pytest.mark.parametrize("strategy", ["ps", "allreduce", "pipeline", "tensor"])
def test_ftrl_has_settings_for_sums_unless_stored_otherwise(
    job, cluster, name, strategy
):
    """Version 1 of the job file stored its settings as those for means."""
    write = functools.partial(
        job.write, strategy, workers=2, epochs=1, batch=200, layers=(16, 8, 3)
    )
    for_sums = "rule: ftrl, lr: 0.1, l1: 0.2, l2: 2"
    for_means = "rule: ftrl, lr: 0.1, l1: 0.001, l2: 0.01, beta: 0.005"
    results = []
    for model, second in ("a", for_sums), ("b", for_means):
        job.name = f"{name}-{model}"
        write(rule=for_sums)
        job.check(job.start())
        stored = cluster.table(f"{job.name}.w0").rule_params
        wanted = {"lr": 0.1, "l1": 0.001, "l2": 0.01, "beta": 0.005}
        assert stored == pytest.approx(wanted)
        write(rule=second)
        results.append(job.finish(job.start()))
    np.testing.assert_equal(*results)


@pytest.mark.parametrize("first", ["auto", 4096])
def test_derived_blocks_continue_a_stored_model(job, name, first):
    results = []
    for prefix, blocks in ("a", [4096, 4096]), ("b", [first, "auto"]):
        for index, block in enumerate(blocks):
            job.name = f"{name}-{prefix}-{index}"
            tables = f"tables: {{prefix: {name}-{prefix}, block: {block}}}"
            job.write(
                "ps",
                workers=1,
                epochs=1,
                batch=512,
                layers=(16, 30),
                extra=tables,
            )
            weights = job.finish(job.start())
        assert "continuing" in job.log(job.workers[-1])
        results.append(weights)
    np.testing.assert_equal(*results)


@pytest.mark.parametrize("rule", ["adam", "ftrl", "rowwise_adagrad"])
def test_saved_optimizer_state_equals_that_of_the_servers(job, name, rule):
    """Three jobs continue from each other's tables."""
    results = []
    for first in ("ps", "allreduce"):
        for index, strategy in enumerate([first, "ps", first]):
            job.name = f"{name}-{first}-{index}"
            job.write(
                strategy,
                workers=2,
                epochs=1,
                batch=128,
                rule=f"rule: {rule}, lr: 0.01, "
                "clipping: {norm: 0.1}, schedule: {warmup: 5}",
                extra=f"tables: {{prefix: {name}-{first}, block: 20}}",
            )
            weights = job.finish(job.start())
        results.append(weights["w0"])
    np.testing.assert_allclose(*results, atol=1e-5)


# A hybrid worker may die between the all-reduce and its push of one batch.
# Momentum is then not comparable: it holds the last few gradients, which jump
# when a small change of the weights switches a ReLU.
@pytest.mark.leases_expire
@covering(strategy=STRATEGIES, fault=[signal.SIGSTOP, signal.SIGKILL])
def test_rank_0_fails_and_is_replaced(job, strategy, fault):
    tolerance = 0.01 if strategy == "hybrid" else 1e-5
    job.write(strategy)
    victim, *survivors = job.start_slowly()
    victim.send_signal(fault)
    if fault == signal.SIGSTOP:
        wait_until(lambda: "state from a worker" in job.log(survivors[0]))
        victim.send_signal(signal.SIGCONT)
    else:
        (victim,) = job.start(count=1)
    job.check([victim, *survivors], tolerance, slots=strategy != "hybrid")
    assert job.state_from("a worker", victim) > 0


@pytest.mark.leases_expire
@pytest.mark.parametrize("point", ["worker.save.before", "worker.save.written"])
def test_a_suspended_rank_0_cannot_overwrite_the_result(
    job, cluster, name, point
):
    """It is stopped in its third save, which goes to the spare copy."""
    job.write("allreduce", checkpoint_steps=1, epochs=1, batch=144)
    with job.faults.hold(point, allowed=2) as hold:
        workers = job.start()
        pid = hold.wait()
        freeze(pid)
    victim, *rest = sorted(workers, key=lambda worker: worker.pid != pid)
    job.finish(rest)
    checkpoint = cluster.table(f"{name}.checkpoint")
    final = checkpoint.pull([0, 1])
    victim.send_signal(signal.SIGCONT)
    victim.wait(TIMEOUT)
    np.testing.assert_array_equal(checkpoint.pull([0, 1]), final)


@pytest.mark.leases_expire
@pytest.mark.parametrize(
    ("strategy", "fault"),
    [("allreduce", signal.SIGKILL), ("hybrid", signal.SIGTERM)],
)
def test_the_job_resumes_after_all_workers_end(job, strategy, fault):
    job.write(strategy, epochs=3)
    with job.in_mid_training() as workers:
        for worker in workers:
            worker.send_signal(fault)
    assert all(worker.wait(TIMEOUT) != 0 for worker in job.workers)
    job.check(job.start())
    assert job.state_from("the cluster", job.workers[WORKERS]) > 0


@pytest.mark.leases_expire
def test_sigterm_at_any_point_of_a_hybrid_step_loses_nothing(job):
    """One worker is suspended, so it sees the signal at another point."""
    turns = 9  # each ends at most two epochs
    job.write(
        "hybrid",
        epochs=2 * turns + 1,
        rule="rule: momentum, lr: 0.001",
        checkpoint_steps=1000,
        batch=96,
    )
    start = functools.partial(job.start, "--slow-factor=3")
    for turn in range(turns):
        with job.in_mid_training(start) as workers:
            late = workers[turn % WORKERS]
            freeze(late.pid)
            for worker in workers:
                worker.terminate()
        late.send_signal(signal.SIGCONT)
        assert [worker.wait(TIMEOUT) for worker in workers] == [1] * WORKERS
    job.check(job.start())


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_job_stop_ends_all_workers(job, strategy):
    job.write(strategy, epochs=100_000)
    workers = job.start()
    wait_until(lambda: any("after epoch" in job.log(w) for w in workers))
    command = ["job", "stop", job.name, f"--address={job.address}"]
    subprocess.run([binary("paramo"), *command], check=True)
    assert [worker.wait(TIMEOUT) for worker in workers] == [0] * WORKERS


@pytest.mark.parametrize(
    ("strategy", "workers"), [("allreduce", 3), ("hybrid", 3), ("ps", 1)]
)
def test_a_stopped_job_continues(job, strategy, workers):
    job.write(strategy, workers=workers)
    stopped = job.start_slowly()
    command = ["job", "stop", job.name, f"--address={job.address}"]
    subprocess.run([binary("paramo"), *command], check=True)
    job.finish(stopped)
    assert all("was stopped" in job.log(worker) for worker in stopped)
    job.check(job.start())


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_a_restored_snapshot_ends_with_the_same_bits(job, cluster, strategy):
    job.write(strategy, epochs=4, rule="rule: adam, lr: 0.01")
    workers = job.start_slowly()
    assert not cluster.snapshot("mid", job.root / "store").warnings
    expected = job.finish(workers)
    with paramo.connect(PatientCluster(shards=4)) as other:
        other.restore("mid", job.root / "store")
        job.address = other.address
        np.testing.assert_equal(job.finish(job.start()), expected)
    assert job.state_from("the cluster", job.workers[-1]) > 0


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"sparse": True}, "use hybrid or ps"),
        ({"extra": "sync: async"}, "set sync to bsp"),
        ({"extra": "tables: {push_codec: f16}"}, "requires strategy ps"),
    ],
)
def test_invalid_combinations_are_refused(job, options, text):
    job.write("allreduce", **options)
    (worker,) = job.start(count=1)
    assert worker.wait(TIMEOUT) != 0
    assert re.search(rf"job.yaml:2:.*{text}", job.log(worker))


@pytest.mark.parametrize(
    ("demo", "strategy"), [("fashion", "allreduce"), ("ctr", "hybrid")]
)
def test_demo_passes_with_a_worker_killed(
    demo, strategy, tiny_fashion, tmp_path
):
    flags = [f"--data={tiny_fashion}"]
    if demo == "ctr":
        flags = ["--examples=25000", "--tls"]
    flags += [f"--strategy={strategy}", "--workers=3", "--kill-worker"]
    result = run_demo_with_kills(tmp_path, demo, *flags)
    assert (result["pass"], result["worker_deaths"]) == (True, 1)
