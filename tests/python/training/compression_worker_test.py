"""The job file's key `compress`, and `paramo demo --compress`."""

import json
import subprocess

import numpy as np
import pytest
from collectives import strategy_test
from support import young_cluster
from support.local_cluster import PatientCluster
from support.waiting import TIMEOUT

import paramo
from paramo.local import binary

data, job = strategy_test.data, strategy_test.job  # fixtures
young_clusters, address, cluster = young_cluster.FIXTURES
with_residuals = pytest.mark.parametrize(
    ("strategy", "method"), [("ps", "topk:0.1"), ("allreduce", "powersgd:1")]
)


@pytest.mark.parametrize(
    ("strategy", "method", "options"),
    [
        ("ps", "sign", {}),
        ("ps", "topk:0.2", {"sparse": True}),
        ("ps", "f16", {}),
        ("allreduce", "bf16", {"layers": (16, 200, 200, 3)}),
        ("hybrid", "powersgd:1", {}),
    ],
)
def test_weights_stay_near_the_reference(job, strategy, method, options):
    job.write(strategy, epochs=2, extra=f"compress: {method}", **options)
    weights = job.finish(job.start())
    exact = job.finish(job.start("--reference", count=1))
    error = max(abs(weights[key] - exact[key]).max() for key in exact)
    # Two of 16 pixels decide the label. Sign moves all weights of a block
    # equally fast, so theirs lag behind. Top-k sends a bias in bursts, which
    # show in its momentum.
    assert 5e-7 < error < {"sign": 0.2, "topk:0.2": 0.06}.get(method, 0.03)


@with_residuals
def test_a_restored_snapshot_ends_with_the_same_bits(
    job, cluster, strategy, method
):
    job.write(strategy, extra=f"compress: {method}")
    workers = job.start_slowly()
    assert not cluster.snapshot("mid", job.root / "store").warnings
    expected = job.finish(workers)
    with paramo.connect(PatientCluster(shards=4)) as other:
        other.restore("mid", job.root / "store")
        job.address = other.address
        np.testing.assert_equal(job.finish(job.start()), expected)
    assert "loaded the residuals" in job.log(job.workers[-1])


@with_residuals
def test_stopped_workers_pass_their_residuals_on(job, strategy, method):
    job.write(strategy, extra=f"compress: {method}")
    with job.in_mid_training() as workers:
        for worker in workers:
            worker.terminate()
    assert all(worker.wait(TIMEOUT) != 0 for worker in job.workers)
    job.check(successors := job.start(), tolerance=0.05)
    assert any("loaded the residuals" in job.log(w) for w in successors)


@pytest.mark.leases_expire
@with_residuals
def test_a_killed_worker_is_replaced(job, strategy, method):
    job.write(strategy, extra=f"compress: {method}")
    victim, *survivors = job.start_slowly()
    victim.kill()
    job.start(count=1)
    job.check(survivors, tolerance=0.05)


@pytest.mark.parametrize(
    ("strategy", "method", "text"),
    [
        ("ps", "topk:2", "a ratio above 0"),
        ("ps", "powersgd:2", "two all-reduces"),
        ("allreduce", "sign", "cannot sum"),
        ("gossip", "f16", "only the strategies"),
    ],
)
def test_invalid_combinations_are_refused(job, strategy, method, text):
    job.write(strategy, extra=f"compress: {method}")
    (worker,) = job.start(count=1)
    assert worker.wait(TIMEOUT) != 0
    assert text in job.log(worker)
    demo = run_demo(f"--strategy={strategy}", f"--compress={method}")
    assert text in demo["error"]


@with_residuals
def test_clipping_is_refused(job, strategy, method):
    rule = "rule: sgd, lr: 0.1, clipping: {value: 1}"
    job.write(strategy, rule=rule, extra=f"compress: {method}")
    (worker,) = job.start(count=1)
    assert worker.wait(TIMEOUT) != 0
    assert "optimizer.clipping would cut" in job.log(worker)


def run_demo(*flags):
    done = subprocess.run(
        [binary("paramo"), "demo", "--json=-", *flags], stdout=subprocess.PIPE
    )
    return json.loads(done.stdout.splitlines()[-1])


@pytest.mark.parametrize(
    "images", ["a third", pytest.param("all", marks=pytest.mark.soak)]
)
def test_the_demo_keeps_its_accuracy_with_30_times_fewer_bytes(
    small_fashion, images
):
    """rows/compression_push_test.py covers replicas and failovers."""
    flags = ["--servers=1", "--replicas=1", "--shards=2", "--no-kill"]
    if images != "all":
        flags.append(f"--data={small_fashion}")
    result = run_demo("fashion", "--compress=topk:0.01", "--epochs=1", *flags)
    assert result["pass"]
    assert result["compression_ratio"] >= 30
    assert result["metric"] >= result["uncompressed_metric"] - 0.01
