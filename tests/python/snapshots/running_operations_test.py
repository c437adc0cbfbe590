"""An operator lists and cancels running snapshots, publishes and copies."""

import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.processes import started
from support.snapshots import cli, cli_error, command, files, table_names
from support.storage_cluster import CLI_PERIOD, StorageCluster
from support.tls import TlsCluster, call
from support.versions import make_model
from support.waiting import TIMEOUT, wait_until

import paramo

CUT = "coordinator.snapshot.cut"
WRITTEN = "coordinator.snapshot.written"


@pytest.fixture
def nodes(tmp_path):
    with StorageCluster(tmp_path / "cluster", servers=2, shards=2) as nodes:
        nodes.start()
        yield nodes


@pytest.fixture
def client(nodes):
    with paramo.connect(
        nodes.address, timeout=TIMEOUT, deadline=TIMEOUT
    ) as client:
        make_model(client, "ads")
        yield client


def list_operations(nodes):
    return cli(nodes, "operation", "list")


def test_a_cancelled_operation_leaves_nothing(nodes, client, tmp_path):
    store = tmp_path / "store"
    tables = table_names(client)
    starts = {
        ("snapshot", "s"): lambda: client.snapshot("s", store / "snapshots"),
        ("publish", "ads"): lambda: client.models.publish("ads", store),
        ("copy", "ads"): lambda: client.models.copy("ads", "twin"),
    }
    for expected, start in starts.items():
        with ThreadPoolExecutor() as pool:
            with nodes.faults.hold(CUT) as hold:
                result = pool.submit(start)
                hold.wait()
                [running] = list_operations(nodes)
                assert (running["kind"], running["name"]) == expected
                cli(nodes, "operation", "cancel", running["operation"])
                assert list_operations(nodes)[0]["phase"] == "cancelling"
            with pytest.raises(paramo.Cancelled, match="an operator"):
                result.result()
        assert list_operations(nodes) == []
    assert "is not running" in cli_error(
        nodes, "operation", "cancel", running["operation"]
    )
    assert "must be an id" in cli_error(nodes, "operation", "cancel", "monday")
    assert table_names(client) == tables
    assert not [x for x in files(store) if "manifests" in x.parts]
    assert client.models.publish("ads", store).number == 1


def test_a_commit_is_not_cancelled_and_holds_up_no_drain(
    nodes, client, tmp_path
):
    with ThreadPoolExecutor() as pool:
        with nodes.faults.hold(WRITTEN) as hold:
            snapshot = pool.submit(client.snapshot, "s", tmp_path / "store")
            hold.wait()
            [running] = list_operations(nodes)
            assert "is being committed" in cli_error(
                nodes, "operation", "cancel", running["operation"]
            )
            cli(nodes, "server", "drain", "1")
        assert snapshot.result().attempts == 1
    paramo.SnapshotStore(tmp_path / "store").verify("s")


def test_a_drain_waits_for_a_schedule_but_not_for_dead_clients(
    nodes, client, tmp_path
):
    def is_orphaned():
        clients = [x["client"] for x in list_operations(nodes)]
        return clients == ["gone", "gone", "schedule"]

    store, address = tmp_path / "store", f"--address={nodes.address}"
    requests = [
        ["snapshot", "create", "s", f"--to={store}"],
        ["model", "copy", "ads", "twin"],
    ]
    with nodes.faults.hold(CUT) as hold:
        for words in requests:
            arrivals = hold.arrivals
            with started(command(*words, address)):  # and killed afterwards
                wait_until(lambda before=arrivals: hold.arrivals > before)
        client.set_snapshot_schedule("daily", tmp_path / "scheduled")
        wait_until(lambda: hold.arrivals == 3)
        wait_until(is_orphaned, CLI_PERIOD)
        words = command("server", "drain", 1, address)
        with started(words, stdout=subprocess.PIPE, text=True) as drain:
            assert any("waits for snapshot daily-" in x for x in drain.stdout)
            running = cli(nodes, "status")["operations"]
            assert [x["holds_up_moves"] for x in running] == [0, 0, 1]
            cli(nodes, "operation", "cancel", running[2]["operation"])
            drain.communicate(timeout=TIMEOUT)
            assert drain.returncode == 0
    wait_until(lambda: client.snapshot_schedules()[0].last_error)
    assert not client.snapshot_schedules()[0].last_snapshot
    wait_until(lambda: paramo.SnapshotStore(store).list())


def test_a_prefix_limits_what_is_listed_and_cancelled(tmp_path):
    def list_as(identity):
        with secure.channel(identity) as channel:
            return call(channel, "Snapshots/ListOperations").operations

    def cancel_as(identity, operation):
        return subprocess.run(
            command(
                "operation",
                "cancel",
                f"{operation.id:x}",
                f"--address={secure.address}",
                f"--tls-dir={secure.tls_dir(identity)}",
            ),
            capture_output=True,
            text=True,
        ).stderr

    store = tmp_path / "store"
    allowed = f"--snapshot-locations={store}"
    with TlsCluster(tmp_path / "cluster", allowed) as secure:
        secure.start()
        with (
            secure.connect("trainer:ann:ads.") as trainer,
            ThreadPoolExecutor() as pool,
        ):
            trainer.table("ads.t", dim=1).assign([1], [[1]])
            with secure.faults.hold(CUT) as hold:
                snapshot = pool.submit(trainer.snapshot, "s", store)
                hold.wait()
                [running] = list_as("admin")
                assert running.url.endswith(str(store))
                assert [x.url for x in list_as("reader:bo:ads.")] == [""]
                assert not list_as("admin:cy:feed.")
                assert "not running" in cancel_as("admin:cy:feed.", running)
                assert "role admin" in cancel_as("trainer:ann:ads.", running)
                assert cancel_as("admin:di:ads.", running) == ""
            with pytest.raises(paramo.Cancelled):
                snapshot.result()
