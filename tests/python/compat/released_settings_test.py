"""Flags, job files and metrics of 0.3.0 that 0.4.0 refused or changed."""

import subprocess
from pathlib import Path

import pytest
from support.processes import finish
from support.storage_cluster import StorageCluster
from support.worker_runs import JOB, run, started, train, write_job

from paramo.local import binary

LOAD = "--load-weights=m.npz"


def write_csv(path, first=0):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    rows = "".join(f"{x % 2},{x}\n" for x in range(first, first + 100))
    Path(path).write_text("y,user\n" + rows)


def write_csv_job(file, **keys):
    write_job({"format": "csv", "file": file, "global_batch": 20}, **keys)


@pytest.fixture(autouse=True)
def model(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_csv("train.csv")
    write_csv_job("train.csv")
    train()


def select(pattern):
    """Returns the first user of each file that is read, and the log."""
    out, log = run("--predict", pattern, LOAD, "--id=user")
    return sorted(int(line.split(",")[0]) for line in out.split())[::100], log


@pytest.mark.parametrize(
    "flags", [(JOB, "--reference"), ("--predict=train.csv", LOAD)], ids=str
)
def test_an_unused_trace_dir_gives_a_warning(flags):
    assert "--trace-dir: " in run(*flags, "--trace-dir=traces")[1]


def test_a_lake_table_is_read_with_one_warning():
    write_csv("clicks/part-0.csv")
    Path("clicks/_delta_log").mkdir()
    Path("clicks/_delta_log/0.json").write_text("{}")
    for pattern in "clicks", "clicks/*":
        users, log = select(pattern)
        assert users == [0]
        assert log.count("--predict: ") == log.count("a Delta Lake table") == 1
    assert "Delta" not in select("clicks/part-0.csv")[1]
    write_csv_job("clicks")
    assert train().count("data.file: ") == 1


def test_a_double_star_warns_only_where_the_releases_differ():
    write_csv("t/a/0.csv", 0)
    write_csv("u/a/b/0.csv", 0)  # 0.3.0 found nothing here
    for pattern in "t/**/*.csv", "t/**", "u/**/*.csv":
        users, log = select(pattern)
        assert users == [0]
        assert "0.3.0" not in log
    write_csv("t/a/b/1.csv", 100)
    users, log = select("t/**/*.csv")
    assert users == [0, 100]
    assert "--predict: t/**/*.csv selects t/a/b/1.csv" in log


def test_a_wildcard_matches_an_underscore_or_warns_that_it_does_not():
    write_csv("t/_temporary/0.csv", 900)
    run("--predict=t/*", LOAD, status=1)
    write_csv("t/_a.csv", 0)
    assert select("t/*")[0] == [0]
    write_csv("t/b.csv", 100)
    users, log = select("t/*")
    assert users == [100]
    assert "--predict: t/* skips t/_a.csv" in log
    assert select("t/{*,_*}.csv")[0] == [0, 100]


@pytest.mark.parametrize("keep", [{}, {"keep": "best"}, {"keep": "last"}])
def test_early_stopping_without_keep_gives_a_warning(keep):
    write_csv_job("train.csv", early_stopping={"patience": 1} | keep)
    assert ("early_stopping.keep: " in train()) == (not keep)


def test_a_stopped_job_succeeds_and_warns_that_it_saves(address, name):
    stop = [binary("paramo"), "job", "stop", name, f"--address={address}"]
    write_csv_job("train.csv", job=name, epochs=1_000_000)
    with started(JOB, f"--address={address}", "--save-weights=s.npz") as worker:
        assert any("after epoch" in line for line in worker.stderr)
        subprocess.run(stop, check=True)
        assert "--save-weights: saving the model" in finish(worker)[1]
    assert Path("s.npz").exists()


def test_the_metrics_of_key_lists_are_exported(tmp_path):
    with StorageCluster(tmp_path / "cluster", shards=1) as nodes:
        nodes.start()
        for name in "paramo_key_list_bytes", "paramo_key_lists_expanded_total":
            assert nodes.metric("server-1", name) == 0
