"""Snapshots finish while shards are moved and servers are restarted."""

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import worker_runs
from support.snapshots import contents, train
from support.storage_cluster import CLI_PERIOD, StorageCluster
from support.tls import TlsCluster
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

# The coordinator has cut, and has yet to ask for the servers' results.
CUT = "coordinator.snapshot.cut"


@pytest.fixture
def nodes(tmp_path):
    with StorageCluster(tmp_path / "cluster", servers=3, shards=4) as nodes:
        nodes.start()
        yield nodes


@pytest.fixture
def client(nodes):
    with paramo.connect(
        nodes.address, timeout=TIMEOUT, deadline=TIMEOUT
    ) as client:
        train(client.table("t", dim=8, rule=paramo.SGD(lr=1)), range(1000))
        yield client


def list_primaries(nodes):
    return [shard["primary"] for shard in nodes.cli("shard", "list")]


def assert_is_restored(client, store):
    client.restore("s", store, prefix="saved.", tables=["t"])
    assert contents(client.table("saved.t")) == contents(client.table("t"))


def test_a_drain_copies_at_once_and_hands_over_afterwards(
    nodes, client, tmp_path
):
    before = list_primaries(nodes)
    drained = before[0]

    def has_copied():
        shard = nodes.cli("shard", "list")[0]
        replicas = re.findall(r"\d+", shard["in_sync"])
        return len(replicas) == 3 or shard["primary"] != drained

    with ThreadPoolExecutor() as pool:
        with nodes.faults.hold(CUT) as hold:
            snapshot = pool.submit(client.snapshot, "s", tmp_path / "store")
            hold.wait()
            drain = pool.submit(nodes.cli, "server", "drain", str(drained))
            wait_until(has_copied)
            assert list_primaries(nodes) == before
        assert snapshot.result().attempts == 1
        drain.result()
    assert drained not in list_primaries(nodes)
    assert_is_restored(client, tmp_path / "store")


def test_planned_restarts_do_not_use_up_the_attempts(nodes, client, tmp_path):
    restarts = 8  # as many failures would end the snapshot
    names = {nodes.address_of(name): name for name in nodes.servers}
    servers = nodes.cli("server", "list")
    name_of = {row["server"]: names[row["address"]] for row in servers}
    with ThreadPoolExecutor() as pool:
        with nodes.faults.hold(CUT) as hold:
            snapshot = pool.submit(client.snapshot, "s", tmp_path / "store")
            for _ in range(restarts):
                hold.wait()
                nodes.terminate(name_of[list_primaries(nodes)[0]])
                nodes.start_servers()
                nodes.settle()
                hold.allow()
        assert snapshot.result().attempts > restarts
    assert_is_restored(client, tmp_path / "store")


def test_a_trainer_writes_only_to_stores_that_were_allowed(tmp_path):
    with TlsCluster(tmp_path / "cluster") as secure:
        secure.start()
        with (
            secure.connect("trainer") as trainer,
            secure.connect("admin") as admin,
        ):
            train(trainer.table("t", dim=8, rule=paramo.SGD(lr=1)), [1])
            store = tmp_path / "store"
            with pytest.raises(
                paramo.PermissionDenied, match="--snapshot-locations"
            ):
                trainer.snapshot("s", store, tables="t")
            assert not list(store.glob("*"))
            assert admin.snapshot("s", store).rows == 1


@pytest.mark.parametrize("flags", [[], ["--snapshot-locations=/allowed"]])
def test_a_day_is_refused_its_store_before_it_trains(
    tmp_path, monkeypatch, flags
):
    monkeypatch.chdir(tmp_path)
    rows = "".join(f"{i % 2},{i % 50}\n" for i in range(1000))
    (tmp_path / "day.csv").write_text("y,user\n" + rows)
    store = tmp_path / "versions"
    worker_runs.write_job(
        {"format": "csv", "file": "day.csv"}, release={"store": str(store)}
    )
    with TlsCluster(tmp_path / "cluster", *flags) as secure:
        secure.start()
        monkeypatch.setenv("PARAMO_ADDRESS", secure.address)
        certificate = f"--tls-dir={secure.tls_dir('trainer')}"
        error = worker_runs.run(worker_runs.JOB, certificate, status=1)[1]
        assert "--snapshot-locations" in error and str(store) in error
        assert "/models/" not in error
        with secure.connect("admin") as admin:
            assert "daily.weight" not in {x["name"] for x in admin.tables()}


def test_a_schedule_outside_the_locations_gets_that_advice(tmp_path):
    def wait(*flags):
        command = [binary("paramo"), "wait", "cluster", "--timeout=0"]
        command += [f"--address={nodes.address}", *flags]
        return subprocess.run(command, capture_output=True, text=True)

    with StorageCluster(tmp_path / "cluster", shards=1) as nodes:
        nodes.start()
        nodes.cli(
            "snapshot", "schedule", "s", f"--to={tmp_path}/a", "--every=1s"
        )
        nodes.terminate("coordinator")
        nodes.start_coordinator(f"--snapshot-locations={tmp_path}/b")
        advice = "add the store to --snapshot-locations"
        wait_until(lambda: advice in wait().stderr, period=CLI_PERIOD)
        assert "add --allow-care" in wait().stderr
        assert wait("--allow-care").returncode == 0
