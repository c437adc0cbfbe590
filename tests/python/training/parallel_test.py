"""paramo-worker with strategies pipeline and tensor, against its reference."""

import functools
import os
import random
import re
import signal
import struct
import subprocess
from pathlib import Path

import numpy as np
import pytest
from collectives import strategy_test
from support import young_cluster
from support.local_cluster import PatientCluster
from support.processes import freeze
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

data, job = strategy_test.data, strategy_test.job
tiny_fashion = strategy_test.tiny_fashion
young_clusters, address, cluster = young_cluster.FIXTURES

STRATEGIES = ["pipeline", "tensor"]
LAYERS = (16, 13, 7, 11, 5, 3)  # no hidden width divides evenly
LONG_JOB = {
    "layers": LAYERS,
    "rule": "rule: adam, lr: 0.01",
    "epochs": 6,
    "batch": 200,
}
SEED = int(os.environ.get("PARAMO_SEED", "1"))


def start_one_slowly(job, slow=0, slow_factor=400):
    """Returns the workers; the first holds back the others."""
    workers = []
    for rank in range(job.size):
        factor = slow_factor if rank == slow else 1
        workers += job.start(f"--slow-factor={factor}", count=1)
        wait_until(lambda: "joined job" in job.log(job.workers[-1]))
    return [workers.pop(slow), *workers]


def start_slowly(job):
    """Returns the workers in mid-training."""
    workers = start_one_slowly(job)
    wait_until(lambda: job.has_evaluated(workers))
    return workers


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_a_restored_snapshot_ends_with_the_same_bits(job, cluster, strategy):
    job.write(strategy, **LONG_JOB)
    workers = start_slowly(job)
    assert not cluster.snapshot("mid", job.root / "store").warnings
    for worker in workers:
        worker.terminate()
    assert [worker.wait(TIMEOUT) for worker in workers] == [1] * 3
    expected = job.finish(job.start())
    with paramo.connect(PatientCluster(shards=4)) as other:
        other.restore("mid", job.root / "store")
        job.address = other.address
        np.testing.assert_equal(job.finish(job.start()), expected)
    assert job.state_from("the cluster", job.workers[-1]) > 0


@pytest.mark.parametrize(
    ("strategy", "workers", "settings", "layers"),
    [
        ("pipeline", 3, "", LAYERS),
        ("pipeline", 2, "split: [1, 4], schedule: gpipe", LAYERS),
        ("pipeline", 4, "micro_batches: 2", LAYERS),
        ("pipeline", 5, "micro_batches: 1, schedule: gpipe", LAYERS),
        (
            "pipeline",
            2,
            "micro_batches: 2, schedule: [F1 F0 B0 B1, F0 F1 B1 B0]",
            LAYERS,
        ),
        ("tensor", 3, "", LAYERS),
        ("tensor", 4, "", (16, 13, 7, 11, 3)),
        ("tensor", 3, "", (16, 3)),
    ],
)
def test_gradients_equal_those_of_one_process(
    job, strategy, workers, settings, layers
):
    """After one step at rate 1, the weights differ as the gradients do."""
    job.write(
        strategy,
        workers=workers,
        layers=layers,
        epochs=1,
        batch=1003,
        rule="rule: sgd, lr: 1",
        extra=f"{strategy}: {{{settings}}}",
    )
    job.check(job.start(), tolerance=1e-6)


@pytest.mark.parametrize(
    ("strategy", "key"), [("pipeline", "stages"), ("tensor", "parts")]
)
def test_two_copies_match_the_reference(job, strategy, key):
    """The last batch has 3 examples, and one copy runs out of data early."""
    job.write(
        strategy,
        workers=4,
        layers=LAYERS,
        epochs=2,
        batch=50,
        rule="rule: momentum, lr: 0.05",
        extra=f"{strategy}: {{{key}: 2}}",
    )
    job.check(job.start())
    logs = [job.log(worker) for worker in job.workers]
    assert re.search(r"epoch 2 of 2: \w+ (\S+)", "".join(logs))[1] in logs[-1]


@pytest.mark.parametrize(
    ("strategy", "rule"),
    [
        ("pipeline", "rowwise_adagrad, clipping: {norm: 0.1}"),
        ("tensor", "adam, clipping: {value: 0.1}"),
    ],
)
def test_other_strategies_continue_from_the_tables(job, name, strategy, rule):
    results = []
    for middle in ("ps", strategy):
        for index, current in enumerate(["ps", middle, "ps"]):
            job.name = f"{name}-{middle}-{index}"
            job.write(
                current,
                workers=1 if current == "ps" else 3,
                layers=LAYERS,
                epochs=1,
                batch=200,
                rule=f"rule: {rule}, lr: 0.01, schedule: {{warmup: 5}}",
                extra=f"tables: {{prefix: {name}-{middle}, block: 20}}",
            )
            weights = job.finish(job.start())
        results.append(np.concatenate(list(weights.values()), axis=None))
    np.testing.assert_allclose(*results, atol=1e-5)


@pytest.mark.leases_expire
@pytest.mark.parametrize(
    ("strategy", "fault"),
    [
        ("pipeline", signal.SIGKILL),
        ("tensor", signal.SIGSTOP),
        ("tensor", signal.SIGTERM),
    ],
)
def test_a_failed_worker_does_not_change_the_result(job, strategy, fault):
    print(f"PARAMO_SEED={SEED}")
    rng = random.Random(SEED * 100 + fault)
    options = LONG_JOB | {"epochs": 3}
    job.write(strategy, checkpoint_steps=1000, **options)
    expected = job.finish(job.start())
    job.name += "-fault"
    job.write(strategy, checkpoint_steps=rng.choice([1, 2, 5]), **options)
    start = functools.partial(start_one_slowly, job, rng.randrange(3), 100)
    with job.in_mid_training(start) as (victim, *rest):
        if fault == signal.SIGSTOP:
            freeze(victim.pid)
        else:
            victim.send_signal(fault)
    wait_until(lambda: all("pausing" in job.log(worker) for worker in rest))
    if fault != signal.SIGSTOP:
        assert victim.wait(TIMEOUT) != 0
    (replacement,) = job.start(count=1)
    wait_until(lambda: "with state" in job.log(replacement))
    victim.send_signal(signal.SIGCONT)
    np.testing.assert_equal(job.finish([replacement, *rest]), expected)
    assert job.state_from("the cluster", replacement) > 0


def test_job_stop_ends_all_workers(job):
    job.write("pipeline", **{**LONG_JOB, "epochs": 100_000})
    workers = start_slowly(job)
    command = ["job", "stop", job.name, f"--address={job.address}"]
    subprocess.run([binary("paramo"), *command], check=True)
    assert [worker.wait(TIMEOUT) for worker in workers] == [0] * 3


def test_a_new_job_keeps_a_save_in_the_spare_copy(job, cluster, name):
    def write(strategy="pipeline", split=(1, 4), epochs=1):
        job.write(
            strategy,
            workers=2,
            layers=LAYERS,
            epochs=epochs,
            rule="rule: sgd, lr: 0.000000001",
            extra=f"pipeline: {{split: {list(split)}}}" if split else "",
        )

    write()
    saved = job.finish(job.start())["w0"]
    # This is what a worker leaves if it dies while it saves to the tensors.
    checkpoint = cluster.table(f"{name}.checkpoint")
    record = checkpoint.pull([0])
    record[0, 0] = 1
    checkpoint.assign([0], record)
    tensor = cluster.table(f"{name}.w0")
    tensor.assign([0], np.zeros_like(tensor.pull([0])))
    for other in [("pipeline", (3, 2)), ("ps", None)]:
        write(*other)
        (worker,) = job.start(count=1)
        assert worker.wait(TIMEOUT) != 0
        assert "previous job file" in job.log(worker)

    write(epochs=100_000)
    workers = job.start()
    wait_until(lambda: all("at step 0" in job.log(w) for w in workers))
    command = ["job", "stop", name, f"--address={job.address}"]
    subprocess.run([binary("paramo"), *command], check=True)
    job.finish(workers)
    write(split=(3, 2))
    np.testing.assert_allclose(job.finish(job.start())["w0"], saved, atol=1e-4)


def test_divergence_ends_all_workers(job):
    rule = "rule: adamw, lr: 1000, weight_decay: 0.5"  # x -499 per step
    job.write("pipeline", layers=LAYERS, rule=rule)
    for worker in job.start():
        assert worker.wait(TIMEOUT) == 1
        assert "not finite" in job.log(worker)


def capped(data_bytes="unlimited"):
    """The number of a worker's threads varies, so each must map little."""
    limits = f"--data={data_bytes}", f"--stack={2 << 20}"
    return ["env", "MALLOC_ARENA_MAX=1", "prlimit", *limits]


def measure_overhead(job, strategy):
    """The bytes that a worker maps with a tiny model, mostly for threads."""
    job.write(strategy, workers=4, layers=LAYERS, batch=200)
    with job.in_mid_training(lambda: job.start(launcher=capped())) as workers:
        texts = [Path(f"/proc/{w.pid}/status").read_text() for w in workers]
        for worker in workers:
            worker.kill()
    return max(int(re.search(r"VmData:\s+(\d+)", t)[1]) for t in texts) << 10


def test_a_model_too_large_for_one_worker_trains_in_four(job, name):
    job.data = job.root
    pixels = np.random.default_rng(1).bytes(8 * 16)
    for part in ("train", "t10k"):
        (job.data / f"{part}-images-idx3-ubyte").write_bytes(
            struct.pack(">4I", 0x803, 8, 4, 4) + pixels
        )
        (job.data / f"{part}-labels-idx1-ubyte").write_bytes(
            struct.pack(">2I", 0x801, 8) + bytes([0, 1] * 4)
        )
    options = {
        "layers": (16, *[1770] * 5, 2),
        "rule": "rule: sgd, lr: 0.1",
        "epochs": 1,
        "batch": 4,
    }
    with PatientCluster(shards=4) as local:
        job.address = local.address
        # 12.6 million parameters and their gradients take 96 MiB.
        caps = {}
        for strategy in STRATEGIES:
            job.name = f"{name}-{strategy}-tiny"
            caps[strategy] = measure_overhead(job, strategy) + (70 << 20)
        job.name = f"{name}-alone"
        job.write("ps", workers=1, **options)
        (alone,) = job.start(launcher=capped(max(caps.values())))
        status = alone.wait(TIMEOUT)
        assert status != 0
        # The allocation that fails may be a library's, and gRPC then aborts
        # without a message.
        assert status < 0 or re.search(
            "memory|std::system_error", job.log(alone), re.IGNORECASE
        )
        job.write("pipeline", workers=4, **options)
        reference = job.finish(job.start("--reference", count=1))
        for strategy, cap in caps.items():
            job.name = f"{name}-{strategy}"
            job.write(strategy, workers=4, **options)
            weights = job.finish(job.start(launcher=capped(cap)))
            assert weights.keys() == reference.keys()
            for key, values in weights.items():  # assert_allclose is slow
                assert values.shape == reference[key].shape
                assert abs(values - reference[key]).max(initial=0) <= 1e-5, key


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ("stages: 3", "multiple of the 3 workers"),
        ("split: [1, 1]", "add up to the model's 5 layers"),
        ("micro_batches: 49", "must not exceed the 48 examples"),
        ("schedule: [F0 B0]", "expected 2 lines"),
        ("schedule: [F0 X0]", "not `X0`"),
        ("micro_batches: 1, schedule: [F0 B0, F0]", "stage 1 must run B0 once"),
        ("micro_batches: 1, schedule: [F1, F0]", "micro_batches is 1"),
        (
            "micro_batches: 2, schedule: [F0 B0 F1 B1, F0 F1 B0 B1]",
            "deadlock: stage 0 waits at B0, stage 1 waits at F1",
        ),
    ],
)
def test_invalid_pipelines_are_refused(job, settings, text):
    assert text in refusal(
        job, "pipeline", workers=2, extra=f"pipeline: {{{settings}}}"
    )


@pytest.mark.parametrize(
    ("strategy", "options", "text"),
    [
        ("pipeline", {"workers": 6}, "6 stages need a layer each"),
        ("pipeline", {"sparse": True}, "use hybrid or ps"),
        ("pipeline", {"extra": "sync: async"}, "set sync to bsp"),
        ("tensor", {"workers": 6}, "cannot split a width of 5"),
        ("tensor", {"rule": "rule: rowwise_adagrad, lr: 1"}, "whole blocks"),
        ("tensor", {"workers": 10, "extra": "tensor: {parts: 2}"}, "5 copies"),
        ("tensor", {"extra": "tensor: {parts: 4}"}, "multiple of the 4"),
        (
            "tensor",
            {
                "rule": "rule: sgd, lr: 1",
                "extra": "averaging: {local_steps: 2}",
            },
            "need the whole model",
        ),
    ],
)
def test_invalid_combinations_are_refused(job, strategy, options, text):
    assert text in refusal(job, strategy, **options)


def refusal(job, strategy, **options):
    job.write(strategy, layers=LAYERS, **options)
    (worker,) = job.start(count=1)
    assert worker.wait(TIMEOUT) == os.EX_CONFIG
    return job.log(worker)


@pytest.mark.parametrize(
    ("strategy", "deaths"), [("pipeline", 1), ("tensor", 0)]
)
def test_demo_passes(strategy, deaths, tiny_fashion, tmp_path):
    flags = [f"--strategy={strategy}", f"--data={tiny_fashion}"]
    flags += ["--kill-worker"] * deaths
    result = strategy_test.run_demo_with_kills(tmp_path, "fashion", *flags)
    assert (result["pass"], result["worker_deaths"]) == (True, deaths)
