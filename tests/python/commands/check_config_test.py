"""--check-config finds what would stop a program, without a cluster."""

import os
import re
from pathlib import Path

import pytest
from support.launch import run, write_job

CONFIG_ERROR = 78
# Nothing may connect to it.
ADDRESS = "127.0.0.1:1"
WORKER = f"paramo-worker --address={ADDRESS} --job=job.yaml"
PREDICT = f"paramo-worker --address={ADDRESS} --model=m --predict"
SERVER = f"paramo-server --coordinator={ADDRESS} --data-dir"
COORDINATOR = "paramo-coordinator --data-dir"
WITH_ETCD = f"paramo-coordinator --store=etcd://{ADDRESS}"
SERVE = "paramo serve --model=m --store=store"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_job()


def check(line, status=0):
    before = sorted(Path().rglob("*"))
    output = run(f"{line} --check-config", status)
    assert sorted(Path().rglob("*")) == before
    return output


@pytest.mark.parametrize(
    "line",
    [
        f"{WORKER} --save-weights=m.npz --trace-dir=new/trace",
        f"{PREDICT}=in.csv",
        f"{SERVER}=new/data --ready-file=ready",
        f"{COORDINATOR}=new/data",
        WITH_ETCD,
        SERVE,
    ],
)
def test_a_correct_start_passes(line):
    assert "the configuration is valid" in check(line)


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("paramo-worker --reference --job=absent.yaml", "absent.yaml"),
        ("paramo-worker --job=job.yaml", "--address"),
        (f"{WORKER} --site=north", "strategy federated"),
        (f"{WORKER} --save-weights=absent/m.npz", "--save-weights"),
        (f"{WORKER} --load-weights=absent.npz", "--load-weights"),
        (f"{WORKER} --reference --json=absent/out", "--json"),
        (f"{WORKER} --cache-dir=absent", "--cache-dir"),
        (f"{WORKER} --trace-dir=in.csv", "--trace-dir"),
        (f"{WORKER} --device=cuda:63", "(?i)cuda"),
        (f"{WORKER} --tls-dir=absent", "absent"),
        (f"{PREDICT}=absent.csv", "absent.csv"),
        (f"{SERVER}=in.csv/data", "--data-dir"),
        (f"{SERVER}=.", "not empty"),
        (f"{SERVER}=new --ready-file=absent/ready", "--ready-file"),
        (f"{SERVER}=new --advertise=0.0.0.0:1", "--advertise"),
        ("paramo-coordinator", "--data-dir"),
        (f"{COORDINATOR}=in.csv", "--data-dir"),
        (f"{COORDINATOR}=.", "not empty"),
        (f"{COORDINATOR}=new --shards=3", "power of two"),
        (f"{COORDINATOR}=new --listen=0.0.0.0:0", "--insecure-listen"),
        (f"{COORDINATOR}=new --metrics-listen=x", "--metrics-listen"),
        (f"{COORDINATOR}=new --dashboard-listen=0.0.0.0:0", "password"),
        (f"{WITH_ETCD} --etcd-ca-file=absent", "etcd-ca-file"),
        (f"{SERVER}=new --allow-group=no-such-group", "no group"),
        (f"{SERVE} --data-dir=in.csv", "--data-dir"),
        (f"paramo table import t absent.npz --address={ADDRESS}", "absent.npz"),
        ("paramo dev --dir=in.csv", "--dir"),
        ("paramo doctor --etcd-ca-file=absent", "etcd-ca-file"),
    ],
)
def test_a_wrong_flag_is_named(line, cause):
    assert re.search(cause, check(line, CONFIG_ERROR))


@pytest.mark.parametrize(
    ("data", "keys", "cause"),
    [
        ({}, {"epoch": 2}, "epoch"),
        ({"file": "absent.csv"}, {}, "data.file"),
        ({"test_file": "absent.csv"}, {}, "data.test_file"),
        ({"label": "click"}, {}, "click"),
        ({"categorical": "user"}, {}, "user"),
        ({"categorical": "C*"}, {}, "C*"),
    ],
)
def test_a_wrong_job_file_is_refused(data, keys, cause):
    write_job(data, **keys)
    assert cause in check(WORKER, CONFIG_ERROR)


def test_plaintext_beside_tls_needs_a_flag():
    run("paramo certs init certs")
    Path("password").write_text("a long enough password")
    tls = "--tls-dir=certs/node"
    etcd = "paramo-coordinator --store=etcd://127.0.0.1:1,etcd.invalid:2379"
    dashboard = f"{COORDINATOR}=new --dashboard-password-file=password"
    for line, flag in (
        (etcd, "--insecure-etcd"),
        (f"{dashboard} --dashboard-listen=0.0.0.0:0", "--insecure-dashboard"),
    ):
        check(line)
        assert flag in check(f"{line} {tls}", CONFIG_ERROR)
        check(f"{line} {tls} {flag}")
    check(f"{etcd} {tls} --etcd-ca-file=certs/node/ca.crt")
    check(f"{WITH_ETCD} {tls}")
    check(f"{dashboard} --dashboard-listen=127.0.0.1:0 {tls}")


def test_a_pipe_is_not_read():
    os.mkfifo("pipe.csv")
    write_job({"file": "pipe.csv"})
    check(WORKER)


def test_only_the_sites_of_a_federation_need_data():
    write_job(
        {"file": "absent.csv", "global_batch": None},
        strategy="federated",
        federated={"sites": 2, "rounds": 1},
        optimizer={"rule": "sgd", "lr": 0.1},
        epochs=None,
        workers=None,
    )
    check(WORKER)
    assert "absent.csv" in check(f"{WORKER} --site=north", CONFIG_ERROR)


def test_serve_only_warns_of_a_version_that_it_would_wait_for():
    assert "no version is published" in check(SERVE)
