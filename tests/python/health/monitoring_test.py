"""Metrics, alert rules, and what workers report and trace."""

import itertools
import json
import math
import os
import re
import shutil
import struct
import subprocess
import time
from pathlib import Path

import numpy as np
import pytest

import paramo
from dashboard_support import overview, request
from paramo.local import binary
from support.storage_cluster import FAILOVER, StorageCluster
from support.versions import make_model
from support.waiting import wait_until

SOURCE = Path(os.environ["PARAMO_SOURCE"])
RULES = (SOURCE / "deploy/helm/paramo/files/alerts.yaml").read_text()


def promtool(*args, page=None):
    program = shutil.which("promtool") or pytest.skip("needs promtool")
    subprocess.run([program, *args], input=page, text=True, check=True)


def final_progress(local, job):
    def report():
        return overview(local.dashboard_url, job).get("job")

    wait_until(lambda: (found := report()) and found["spec"]["name"] == job
               and found["state"]["phase"] == "JOB_PHASE_DONE", period=0.1)
    return report()["workers"][0]["progress"]


def read_trace(directory):
    """Returns steps and phases, having checked that the phases nest."""
    [file] = directory.iterdir()
    title, *events = json.loads(file.read_text())
    assert title["args"]["name"].endswith("rank 0")
    steps, phases = [], []
    for event in events:
        assert event["ph"] == "X" and event["dur"] >= 0
        assert abs(event["ts"] / 1e6 - time.time()) < 3600
        (steps if event["name"] == "step" else phases).append(event)
        offset = event["ts"] - steps[-1]["ts"]
        assert 0 <= offset <= steps[-1]["dur"] - event["dur"]
    for a, b in itertools.pairwise(phases):
        assert a["ts"] + a["dur"] <= b["ts"]
    return steps, phases


def test_every_alert_fires_and_has_a_runbook_entry():
    cases = SOURCE / "tests/alerts/alerts_test.yaml"
    promtool("test", "rules", cases)
    alerts = re.findall(r"alert: (\w+)", RULES)
    assert set(re.findall(r'alertname="(\w+)', cases.read_text())) == {*alerts}
    runbook = (SOURCE / "docs/operate/runbook.md").read_text()
    assert re.findall(r"## (\w+)", runbook) == alerts


def test_processes_export_the_metrics_that_alerts_and_checks_use():
    exported = set()
    with paramo.LocalCluster(tls=True) as local:
        for process in local.processes:
            page = request(f"http://{process['metrics']}/metrics")[1]
            promtool("check", "metrics", page=page)
            exported.update(re.findall(r"# TYPE (\w+)", page))
    # Checks get the metrics of each table from the servers' admin service.
    by_table = (SOURCE / "server/admin/table_memory.cc").read_text()
    exported.update(re.findall(r"paramo_\w+", by_table))
    checks = "".join(file.read_text()
                     for file in SOURCE.glob("common/health/*.cc"))
    used = set(re.findall(r"paramo_\w+", RULES + checks))
    assert {x for x in used if not x.startswith("paramo_serve_")} <= exported


def test_serving_processes_export_the_series_that_alerts_use(cluster, tmp_path):
    make_model(cluster, "scraped")
    cluster.models.publish("scraped", tmp_path)
    with paramo.LocalReplicas("scraped", tmp_path, alias="latest",
                              flags=["--approximate=scraped.rows"]) as served:
        page = request(f"http://{served.metrics_addresses[0]}/metrics")[1]
    promtool("check", "metrics", page=page)
    for name, label, values in re.findall(
            r'(paramo_serve_\w+)(?:{(\w+)=~?"(.*?)"})?', RULES):
        for value in values.split("|"):
            selector = f'{{.*{label}="{value}"' if label else r"\b"
            assert re.search(f"^{name}{selector}", page, re.MULTILINE)


def test_a_version_does_not_count_as_a_snapshot(tmp_path):
    def history():
        return overview(local.dashboard_url).get("snapshots", {})

    with paramo.LocalCluster() as local, paramo.connect(local) as cluster:
        for name in ("shop", "hashed..folder"):
            make_model(cluster, name)
            cluster.models.publish(name, tmp_path)
        wait_until(lambda: len(history().get("versionStores", [])) == 2)
        assert (history()["newestCommitted"], history()["recent"]) == (0, [])
        cluster.snapshot("version-1", tmp_path / "backups")
        wait_until(lambda: history()["newestCommitted"] > 0)


def test_local_servers_take_the_memory_limit_variable(monkeypatch):
    monkeypatch.setenv("PARAMO_MEMORY_LIMIT", str(2**31))
    with paramo.LocalCluster() as local:
        page = request(f"http://{local.processes[1]['metrics']}/metrics")[1]
    assert f"paramo_memory_limit_bytes {2**31}\n" in page


def test_gauges_follow_snapshots_and_failures(tmp_path):
    def gauge(name):
        return nodes.metric("coordinator", f"paramo_coordinator_{name}")

    def expect_shards(under_replicated, offline):
        wait_until(lambda: gauge("shards_under_replicated") == under_replicated
                   and gauge("shards_offline") == offline)

    with StorageCluster(tmp_path, servers=2, failure_timeout=FAILOVER) as nodes:
        nodes.start()
        expect_shards(0, 0)
        assert nodes.metric("server-1", "paramo_resident_memory_bytes") == (
            pytest.approx(1024 * nodes.proc("server-1", "status", "VmRSS"),
                          rel=0.3))
        assert math.isnan(gauge("snapshot_age_seconds"))
        with paramo.connect(nodes.address) as cluster:
            cluster.table("t", dim=1)
            began = time.time()
            cluster.snapshot("good", tmp_path / "store")
            ended = time.time()
            (tmp_path / "file").touch()
            cluster.set_snapshot_schedule("bad", tmp_path / "file", every=60)
        nodes.kill("coordinator")
        nodes.start()
        wait_until(lambda: gauge("snapshot_schedules_failing") == 1)
        assert (time.time() - ended <= gauge("snapshot_age_seconds")
                <= time.time() - began)
        expect_shards(0, 0)
        nodes.kill("server-1")
        expect_shards(4, 0)
        nodes.kill("server-2")
        expect_shards(0, 4)
        nodes.start()
        expect_shards(0, 0)


def test_python_worker_reports_and_traces(local, cluster, table, tmp_path):
    with cluster.job("traced", trace_dir=tmp_path) as job:
        for _ in job.timed(time.sleep(0.02) for _ in range(3)):
            table.push([1], table.pull_async([1]).result())
            job.barrier("step")
            job.clock(5, loss=np.float32(0.25))
        steps, phases = read_trace(tmp_path)
        with pytest.raises(paramo.InvalidArgument, match="single number"):
            job.clock(loss=np.ones(2))
        with pytest.raises(paramo.InvalidArgument, match="lunch"):
            job.measure("lunch")
    assert [step["args"]["loss"] for step in steps] == [0.25] * 3
    assert {phase["name"] for phase in phases} == {
        "input", "pull", "compute", "push", "wait"}
    assert sum(p["dur"] for p in phases) == sum(s["dur"] for s in steps)
    progress = final_progress(local, "traced")
    assert (progress["loss"], progress["examples"]) == (0.25, "15")
    assert progress["inputMs"] >= 20


def test_full_trace_stays_valid(local, cluster, tmp_path, monkeypatch):
    monkeypatch.setattr("paramo.trace._BYTES_MAX", 1000)
    with (cluster.job("long", sync=paramo.Async(), trace_dir=tmp_path) as job,
          pytest.warns(RuntimeWarning, match="tracing stops")):
        for _ in range(20):
            job.report(loss=2)
    assert 0 < len(read_trace(tmp_path)[0]) < 20
    assert final_progress(local, "long")["clock"] == "20"


def test_last_heartbeat_is_not_overtaken_by_the_first(local, cluster):
    """A short job leaves while its first heartbeat may be in flight."""
    names = [f"short{number}" for number in range(10)]
    for name in names:
        with cluster.job(name, sync=paramo.Async()) as job:
            job.report(loss=2)
    assert {final_progress(local, name)["clock"] for name in names} == {"1"}


def test_pytorch_reports_its_loss(cluster, tmp_path, monkeypatch):
    torch = pytest.importorskip("torch")
    wrap = pytest.importorskip("paramo.torch").DistributedOptimizer
    monkeypatch.setenv("PARAMO_TRACE_DIR", str(tmp_path))
    weight = torch.tensor([3.0], requires_grad=True)
    with wrap(torch.optim.SGD([weight], lr=1), cluster,
              sync=paramo.BSP()) as optimizer:
        weight.sum().backward()
        optimizer.step(loss=weight.sum())
        assert optimizer.step(weight.sum).item() == 2
    assert [step["args"]["loss"] for step in read_trace(tmp_path)[0]] == [3, 2]


@pytest.mark.parametrize(("strategy", "sync_phase"),
                         [("ps", "push"), ("allreduce", "wait")])
def test_built_in_worker_traces(address, tmp_path, strategy, sync_phase):
    for part in ("train", "t10k"):
        (tmp_path / f"{part}-images-idx3-ubyte").write_bytes(
            struct.pack(">4I", 0x803, 100, 1, 1) + bytes(range(100)))
        (tmp_path / f"{part}-labels-idx1-ubyte").write_bytes(
            struct.pack(">2I", 0x801, 100) + bytes([0, 1] * 50))
    (tmp_path / "job.yaml").write_text(f"""
        job: {strategy}
        strategy: {strategy}
        epochs: 1
        workers: 1
        data: {{format: idx, dir: ., global_batch: 10}}
        model: {{kind: softmax, layers: [1, 2]}}
        optimizer: {{rule: sgd, lr: 0.1}}
""")
    command = [binary("paramo-worker"), "--job=job.yaml", "--address", address]
    refused = subprocess.run([*command, "--trace-dir=job.yaml"], cwd=tmp_path,
                             capture_output=True, text=True, check=False)
    assert refused.returncode == 1 and "--trace-dir: cannot" in refused.stderr
    subprocess.run([*command, "--trace-dir=new/traces"], cwd=tmp_path,
                   check=True)
    steps, phases = read_trace(tmp_path / "new/traces")
    assert len(steps) == 10
    assert {"input", "pull", "compute", sync_phase} <= {
        phase["name"] for phase in phases}


def test_a_pull_that_times_out_at_its_gate_counts_as_waiting(local, cluster):
    with (paramo.connect(local.address) as other,
          cluster.job("gated", sync=paramo.BSP(), workers=2) as job,
          other.job("gated", sync=paramo.BSP(), workers=2) as peer):
        table = cluster.table("gated", dim=1)
        assert job.rank != peer.rank
        job.clock()

        def is_counted():  # the server's answer may miss the deadline
            with pytest.raises(paramo.DeadlineExceeded):
                table.pull([1], deadline=0.4)
            return cluster.stats["parked_us"] > 0

        wait_until(is_counted)
