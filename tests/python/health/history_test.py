"""The history of runs and events, and the progress that programs show."""

import csv
import fcntl
import io
import os
import pty
import re
import subprocess
import termios
from contextlib import suppress

import pytest
from support.snapshots import cli, cli_error, run
from support.storage_cluster import FAILOVER, StorageCluster
from support.versions import make_model
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.internal import Membership
from paramo.local import binary

JOB = """{job: clicks, workers: 1, sync: bsp, epochs: %d,
  data: {format: csv, file: %s, label: clicked, categorical: [user],
         global_batch: 50},
  model: {kind: logistic}, optimizer: {rule: adagrad, lr: 0.1}}"""


def summaries(cluster, name, *keys):
    runs = cli(cluster, "history", name)
    return [tuple(x.get(key) for key in keys) for x in runs]


def list_events(nodes):
    return [x["event"] for x in nodes.cli("cluster", "events")]


def train(cluster, label, steps):
    with cluster.job("shop-job", sync=paramo.Async()) as job:
        Membership(job).name_run("shop", label)
        for _ in range(steps):
            job.report(loss=0.5, examples=10)
        job.report_metrics({"auc": steps / 10})


def test_runs_and_events_outlast_the_coordinator(tmp_path):
    keys = "label", "state", "steps", "examples", "loss", "auc"
    monday = "monday", "finished", 3, 30, 0.5, 0.3
    with StorageCluster(tmp_path, servers=2, failure_timeout=FAILOVER) as nodes:
        nodes.start()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as cluster:
            make_model(cluster, "shop")
            train(cluster, "monday", 3)
            nodes.kill("server-2")
            wait_until(lambda: "Failover" in str(list_events(nodes)))
        nodes.start()
        nodes.stop()  # stores what is left
        nodes.start()
        assert summaries(nodes, "shop", *keys) == [monday]
        with (
            paramo.connect(nodes.address, timeout=TIMEOUT) as cluster,
            cluster.job("shop-job", sync=paramo.Async(), lease=60) as job,
        ):
            Membership(job).name_run("shop", "tuesday")
            job.report(loss=0.25, examples=10)
            wait_until(lambda: len(summaries(nodes, "shop")) == 2)
            nodes.kill("coordinator")
            job.report(loss=0.25, examples=10)
            job.report_metrics({"auc": 0.75})  # waits for a coordinator
            nodes.start()
            wait_until(lambda: (0.75,) in summaries(nodes, "shop", "auc"))
        assert summaries(nodes, "shop-job", *keys) == [
            monday,
            ("tuesday", "finished", 2, 20, 0.25, 0.75),
        ]
        events = list_events(nodes)
        assert events.count("A coordinator began to lead") >= 2
        assert any(x.startswith("Failover from server") for x in events)

        nodes.cli("job", "delete", "shop-job")
        assert len(summaries(nodes, "shop")) == 2
        nodes.cli("model", "delete", "shop", "--yes")
        nodes.stop()
        nodes.start()
        assert "no run of a model" in cli_error(nodes, "history", "shop")


def test_runs_follow_a_rename_but_not_a_copy(local, cluster):
    make_model(cluster, "shop")
    train(cluster, "monday", 3)
    cluster.models.rename("shop", "market")
    cluster.models.copy("market", "shop")
    assert "no run of a model" in cli_error(local, "history", "shop")
    train(cluster, "tuesday", 2)
    assert summaries(local, "shop", "label", "job") == [("tuesday", "shop-job")]
    cluster.models.delete("shop")
    assert summaries(local, "market", "label", "job", "steps") == [
        ("monday", "market-job", 3)
    ]
    cluster.models.delete("market")
    assert "no run of a model" in cli_error(local, "history", "market")


def test_curves_are_printed_as_csv_with_text_as_text(local, cluster):
    make_model(cluster, "shop")
    train(cluster, '=1+1, "é"', 2)
    train(cluster, "second", 4)

    def curves(which):
        text = run(local, "history", "shop", "--run", which, "-o", "csv").stdout
        return [
            (x["label"], x["step"], x["name"], x["value"])
            for x in csv.DictReader(io.StringIO(text))
        ]

    assert curves("all")[0][0] == '\'=1+1, "é"'
    assert ' =1+1, "é" ' in run(local, "history", "shop").stdout
    assert curves("latest") == curves("second")
    assert {
        ("second", "4", "examples", "40"),
        ("second", "4", "loss", "0.5"),
        ("second", "4", "held_out/auc", "0.4"),
    } <= set(curves("second"))
    assert "has no run x" in cli_error(local, "history", "shop", "--run=x")
    cluster.models.delete("shop")


def test_a_metric_beyond_the_limit_gives_a_warning(local, cluster, name):
    kept = {f"m{i}": 0.5 for i in range(16)}
    with cluster.job(name) as job:
        job.clock(32.0)
        job.report_metrics(kept)
        with pytest.warns(RuntimeWarning, match="omits 'x', 'y'$"):
            job.report_metrics({"x": 1, **kept, "y": 1})
    [shown] = cli(local, "history", name)
    assert shown.items() >= {**kept, "examples": 32}.items()
    assert "x" not in shown
    cluster.delete_job(name)


@pytest.mark.parametrize("metric", ["", "x" * 65, "é" * 33])
def test_a_metric_name_of_a_wrong_size_gets_its_remedy(cluster, name, metric):
    with cluster.job(name) as job:
        job.report_metrics({"x" * 64: 1})
        with pytest.raises(paramo.InvalidArgument) as caught:
            job.report_metrics({metric: 1})
    assert caught.value.hint == "use a name of 1 to 64 bytes"


def test_unknown_figures_are_shown_as_unknown(local, cluster, name):
    with cluster.job(name) as job:
        job.clock()
        for metrics in {"": 1}, {"x" * 65: 1}, {"auc": "0.5"}, {1: 1}, [0.5]:
            with pytest.raises(paramo.InvalidArgument, match="metric"):
                job.report_metrics(metrics)
        with pytest.warns(RuntimeWarning, match="history omits it"):
            job.report_metrics({"auc": float("nan")})
    [worker] = cli(local, "job", "describe", name)["workers"]
    assert (worker["loss"], worker["examples"]) == (None, None)
    assert summaries(local, name, "steps", "loss", "examples") == [
        (1, None, None)
    ]
    cluster.delete_job(name)
    assert "no run of a model" in cli_error(local, "history", name)


def worker_command(local, folder, file, epochs):
    rows = (f"u{i % 7},{i % 7 % 2}\n" for i in range(1000))
    (folder / file).write_text("user,clicked\n" + "".join(rows))
    (folder / "job.yaml").write_text(JOB % (epochs, file))
    return [
        binary("paramo-worker"),
        "--job=job.yaml",
        f"--address={local.address}",
    ]


def test_the_worker_records_each_epoch_of_each_day(local, tmp_path):
    for day in "monday.csv", "tuesday.csv":
        command = worker_command(local, tmp_path, day, epochs=3)
        subprocess.run(command, cwd=tmp_path, check=True)
    runs = cli(local, "history", "clicks")
    assert [os.path.basename(x["label"]) for x in runs] == [
        "monday.csv",
        "tuesday.csv",
    ]
    for one in runs:
        assert one["steps"] == 3 * -(-one["examples"] // 3 // 50)
        assert one["held_out_auc"] == 1
        assert 0 < one["held_out_log_loss"] < 0.6
    names = [x["name"] for x in cli(local, "history", "clicks", "--run=latest")]
    assert names.count("held_out/auc") == 3
    curves = cli(local, "history", "clicks", "--run=latest")
    steps = [x["step"] for x in curves if x["name"] == "held_out/auc"]
    assert steps == [runs[1]["steps"] * epoch // 3 for epoch in (1, 2, 3)]
    assert runs[1]["start_log_loss"] < 0.6


def test_values_have_the_workers_step_even_if_they_repeat(local, cluster, name):
    values = [(1, 0.9), (2, 0.95), (3, 0.9), (3, 0.9), (4, 0.9)]
    with cluster.job(name) as job:
        for step, value in values:
            if job.step < step:
                job.clock()
            job.report_metrics({"accuracy": value})
        job.clock()
    curves = cli(local, "history", name, "--run=latest")
    assert values == [
        (x["step"], x["value"]) for x in curves if "accuracy" in x["name"]
    ]
    cluster.delete_job(name)


def test_the_worker_shows_its_progress_on_one_line(local, tmp_path):
    command = worker_command(local, tmp_path, "long.csv", epochs=100_000)
    job = tmp_path / "job.yaml"
    job.write_text(job.read_text().replace("job: clicks", "job: long"))
    reader, terminal = pty.openpty()
    line = (
        rb"\r\x1b\[Kepoch \d+ of 100000, \d+% in all: loss [\d.]+, "
        rb"\d+ examples/s, [\d.]+ (s|min|h) left\r\x1b\[K[IW] "
    )
    with subprocess.Popen(
        command,
        cwd=tmp_path,
        stderr=terminal,
        start_new_session=True,
        env=os.environ | {"TERM": "xterm"},
        preexec_fn=lambda: fcntl.ioctl(2, termios.TIOCSCTTY, 0),
    ) as worker:
        os.close(terminal)
        shown = b""
        with suppress(OSError):  # the worker has ended
            while not re.search(line, shown):
                shown = shown[-1000:] + os.read(reader, 65536)
        worker.kill()
    os.close(reader)
    assert re.search(line, shown)
