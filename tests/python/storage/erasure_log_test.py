"""The record of erased keys: its inputs, its size, its stores and its races."""

import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import grpc
import numpy as np
import pytest
from support.recovery_cluster import RecoveryCluster
from support.snapshots import (
    cli,
    cli_error,
    command,
    contents,
    files,
    table_names,
    train,
)
from support.storage_cluster import StorageCluster
from support.tls import TlsCluster, call
from support.versions import make_model
from support.waiting import TIMEOUT, wait_until

import paramo

pytestmark = pytest.mark.in_memory

LIMIT = 400_000
KEYS = set(range(10))


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with StorageCluster(
        tmp_path_factory.mktemp("logs"),
        shards=2,
        coordinator_flags=[f"--erased-keys-limit={LIMIT}"],
    ) as nodes:
        nodes.start()
        yield nodes


@pytest.fixture
def client(nodes):
    with paramo.connect(nodes.address) as client:
        yield client


@pytest.fixture(scope="module")
def other():
    """A cluster that has only the stores."""
    with paramo.connect(paramo.LocalCluster(shards=1)) as other:
        yield other


@pytest.fixture
def table(client, name):
    table = client.table(name, 2)
    train(table, sorted(KEYS))
    return table


def restored(cluster, snapshot, store, **options):
    """Returns the keys of the snapshot's only table."""
    info = cluster.restore(snapshot, store, prefix="probe.", **options)
    (name,) = info.tables
    keys = set(contents(cluster.table(name)))
    cluster.drop(name)
    return keys


def start(nodes, *arguments):
    """Starts a command that obeys the cluster's fault points."""
    return subprocess.Popen(
        command(*arguments, "--address", nodes.address),
        env=os.environ | nodes.faults.environment,
    )


def stored_bytes(store):
    return sum(x.stat().st_size for x in files(store / "erased"))


@pytest.mark.parametrize(
    "text", [b"1\n2", b"\xef\xbb\xbf1\r\n 2 \r\n\r\n", b"1\r2\r1\r"]
)
def test_keys_come_from_a_file_as_people_save_it(nodes, table, text, tmp_path):
    (tmp_path / "keys").write_bytes(text)
    flags = "--keys-from", tmp_path / "keys", "--key=3"
    done = cli(nodes, "table", "erase", table.name, *flags)
    assert (done["keys"], done["found"]) == (3, 3)
    assert set(contents(table)) == KEYS - {1, 2, 3}


def test_an_export_of_an_earlier_snapshot_lacks_the_key(
    client, table, tmp_path
):
    def exported(snapshot, array="keys", **options):
        file = tmp_path / "rows.npz"
        paramo.SnapshotStore(store).export(snapshot, name, file, **options)
        return set(np.load(file)[array].tolist())

    store, name = tmp_path / "store", table.name
    client.snapshot("first", store, tables=[name])
    train(table, [1, 2])
    client.snapshot("second", store, tables=[name])
    client.erase(name, [2, 3])
    train(table, [3])
    client.snapshot("third", store, tables=[name])
    assert exported("second") == KEYS - {2, 3}
    assert exported("second", since="first") == {1}
    assert exported("second", "deleted", since="first") == {2}
    assert exported("third") == KEYS - {2}


def test_an_export_of_a_copy_reads_the_original_store(client, name, tmp_path):
    def exported(store):
        paramo.SnapshotStore(store).export("s", rows, tmp_path / "rows.npz")
        return set(np.load(tmp_path / "rows.npz")["keys"].tolist())

    origin, early, late = (tmp_path / x for x in ("origin", "early", "late"))
    rows = make_model(client, name, rows=len(KEYS)).name
    client.snapshot("s", origin, tables=rows)
    paramo.SnapshotStore(origin).copy("s", early)
    client.models.rename(name, f"{name}-new")
    client.erase(f"{name}-new.rows", [1])
    paramo.SnapshotStore(origin).copy("s", late)
    assert exported(early) == KEYS - {1}

    origin.rename(tmp_path / "away")
    with pytest.warns(UserWarning, match="if keys were erased since"):
        exported(early)
    with pytest.raises(paramo.FailedPrecondition, match="erased/accepted"):
        exported(late)
    (tmp_path / "away").rename(origin)


def test_keys_come_from_a_pipe(nodes, table):
    arguments = table.name, "--keys-from", "-", "--address", nodes.address
    text = "".join(f"{key}\n" for key in range(5, 20_000))
    subprocess.run(
        command("table", "erase", *arguments), input=text.encode(), check=True
    )
    assert set(contents(table)) == set(range(5))
    flags = (f"--key={key}" for key in range(10_000))
    assert "--keys-from" in cli_error(nodes, "table", "erase", "t", *flags)


def test_a_file_that_could_be_misread_erases_nothing(nodes, table, tmp_path):
    for text, flags, message in [
        (b"id\n1\n", [], "line 1: expected a 64-bit integer, not `id`"),
        (b"1\n1.2E+18\n", [], "line 2: expected"),
        (b"11.0\n", [], "remove any header, quotes, commas and decimals"),
        ("1\n".encode("utf-16"), [], "save the file as UTF-8"),
        (b"\r\n", [], "no key"),
        (b"User\nann\n", ["--column=user"], "remove the header"),
        (b"ann\nbob;2027\n", ["--column=user"], "line 2: `bob;2027` has a"),
        (b'"ann"\n', ["--column=user"], "a separator or a quote"),
    ]:
        (tmp_path / "keys").write_bytes(text)
        arguments = table.name, "--keys-from", tmp_path / "keys", *flags
        assert message in cli_error(nodes, "table", "erase", *arguments)
    assert set(contents(table)) == KEYS


def test_a_repeated_key_takes_no_further_room(client, table, tmp_path):
    client.snapshot("s", tmp_path, tables=table.name)
    keys = np.arange(5, 10_005)
    first = client.erase(table.name, keys)
    assert (first.keys, first.found) == (10_000, 5)
    assert first.stores == [str(tmp_path)]
    size = stored_bytes(tmp_path)
    assert not first.is_repeat
    assert client.erase(table.name, keys[::2]).is_repeat
    assert 120_000 < size < stored_bytes(tmp_path) < size + 100
    assert not any("erased" in name for name in table_names(client))


def test_a_full_log_refuses_before_it_deletes(nodes, client, table, tmp_path):
    client.snapshot("s", tmp_path, tables=table.name)
    many = np.arange(100, 100 + LIMIT - 1)
    client.erase(table.name, many[: LIMIT * 3 // 4])
    assert "erasures" not in nodes.problems()
    client.erase(table.name, [1])
    assert f"(300001 of {LIMIT} keys)" in nodes.problems()["erasures"]
    metric = "paramo_coordinator_erased_keys"
    assert nodes.metric("coordinator", metric) == 300_001
    assert nodes.metric("coordinator", f"{metric}_limit") == LIMIT

    client.erase(table.name, many)
    with pytest.raises(paramo.ResourceExhausted, match="nothing was erased"):
        client.erase(table.name, [2])
    client.erase(table.name, [1])
    assert set(contents(table)) == KEYS - {1}
    assert restored(client, "s", tmp_path) == KEYS - {1}

    cli(nodes, "table", "drop", f"{table.name}.erased-keys", "--yes")
    assert "erasures" not in nodes.problems()
    client.erase(table.name, [2])
    assert restored(client, "s", tmp_path) == KEYS - {1, 2}


def test_a_new_cluster_reads_the_store(client, other, table, tmp_path):
    client.snapshot("before", tmp_path, tables=table.name)
    client.erase(table.name, [1, 2])
    train(table, [1, 2])
    client.snapshot("retrained", tmp_path, tables=table.name)
    table.delete([2])
    client.erase(table.name, [2])
    client.snapshot("elsewhere", tmp_path / "new", tables=table.name)
    client.erase(table.name, [3])
    for cluster in client, other:
        assert restored(cluster, "before", tmp_path) == KEYS - {1, 2, 3}
        assert restored(cluster, "retrained", tmp_path) == KEYS - {2, 3}
        assert restored(cluster, "elsewhere", tmp_path / "new") == KEYS - {2, 3}

    assert "left out the keys" in other.restore("before", tmp_path).warnings[0]
    train(other.table(table.name), [1])
    other.snapshot("successor", tmp_path, tables=table.name)
    assert restored(client, "successor", tmp_path) == KEYS - {2, 3}
    assert restored(other, "successor", tmp_path) == KEYS - {2, 3}
    other.erase(table.name, [4])
    assert 4 in restored(client, "before", tmp_path)


def test_a_copy_without_its_origin_needs_consent(
    client, other, table, tmp_path
):
    origin, early, late = (tmp_path / x for x in ("origin", "early", "late"))
    client.snapshot("s", origin, tables=table.name)
    paramo.SnapshotStore(origin).copy("s", early)
    client.erase(table.name, [1])
    paramo.SnapshotStore(origin).copy("s", late)
    client.erase(table.name, [2])
    assert restored(other, "s", early) == KEYS - {1, 2}

    shutil.rmtree(origin)
    assert restored(client, "s", early) == KEYS - {1, 2}
    for copy in early, late:
        assert "may be incomplete" in other.plan_restore("s", copy).refusal
        with pytest.raises(paramo.FailedPrecondition, match="allow_erased_k"):
            restored(other, "s", copy)
    assert restored(other, "s", early, allow_erased_keys=True) == KEYS
    assert restored(other, "s", late, allow_erased_keys=True) == KEYS - {1}

    client.erase(table.name, [], stores=late, forget_stores=origin)
    (late / "erased/accepted").touch()
    assert restored(other, "s", late) == KEYS - {1, 2}


def test_a_damaged_store_needs_consent_until_it_is_repaired(
    client, other, table, tmp_path
):
    client.snapshot("before", tmp_path, tables=table.name)
    client.erase(table.name, [1])
    client.snapshot("after", tmp_path, tables=table.name)
    (path,) = files(tmp_path / "erased")
    path.write_bytes(path.read_bytes()[:-1])
    assert restored(client, "before", tmp_path) == KEYS - {1}
    with pytest.raises(paramo.FailedPrecondition, match=path.name):
        restored(other, "before", tmp_path)
    path.unlink()
    with pytest.raises(paramo.FailedPrecondition, match="are missing"):
        restored(other, "after", tmp_path)
    client.erase(table.name, [])
    assert restored(other, "before", tmp_path) == KEYS - {1}


def test_a_store_that_cannot_be_written_fails_the_erasure(
    client, other, table, tmp_path
):
    client.snapshot("s", tmp_path, tables=table.name)
    (tmp_path / "erased").symlink_to(tmp_path / "manifests")
    with pytest.raises(paramo.Aborted, match="lacks the erasure"):
        client.erase(table.name, [1])
    (tmp_path / "erased").unlink()
    assert restored(client, "s", tmp_path) == KEYS - {1}
    client.erase(table.name, [])
    assert restored(other, "s", tmp_path) == KEYS - {1}


def test_a_store_that_is_away_fails_the_erasure(client, other, table, tmp_path):
    store, away = tmp_path / "store", tmp_path / "away"
    client.snapshot("s", store, tables=table.name)
    store.rename(away)
    with pytest.raises(paramo.Aborted, match="(?s)Mount or.*may be deleted"):
        client.erase(table.name, [1])
    store.mkdir()
    with pytest.raises(paramo.Aborted, match="no longer holds a store"):
        client.erase(table.name, [2])
    away.replace(store)  # which must still be empty
    assert client.erase(table.name, [1, 2]).is_repeat
    assert restored(other, "s", store) == KEYS - {1, 2}

    paramo.SnapshotStore(store).delete("s")
    assert client.erase(table.name, [3]).stores == [str(store)]


def test_one_option_forgets_the_deleted_stores_in_a_folder(
    client, name, tmp_path
):
    rows = make_model(client, name, rows=len(KEYS)).name
    client.models.publish(name, tmp_path / "runs/versions")
    for folder in "runs/1", "runs/2", "runs/3", "runs2":
        client.snapshot("s", tmp_path / folder, tables=rows)
    for folder in "runs/versions", "runs/1", "runs/2", "runs2":
        shutil.rmtree(tmp_path / folder)
    with pytest.raises(paramo.Aborted, match="runs2 lacks") as failure:
        client.erase(rows, [1], forget_stores=tmp_path / "runs")
    assert str(failure.value).count("lacks the erasure") == 1
    client.erase(rows, [1], forget_stores=tmp_path / "runs2")
    assert client.erase(rows, [2]).stores == [str(tmp_path / "runs/3")]


@pytest.mark.parametrize("kind", ["restore", "resume", "branch"])
def test_an_erasure_asks_about_a_store_that_was_only_loaded_from(
    client, other, name, tmp_path, kind
):
    rows = make_model(client, name, rows=len(KEYS)).name
    version = client.models.publish(name, tmp_path)
    source = version.snapshot, version.snapshot_url
    if kind == "restore":
        other.restore(*source, tables=[rows])
    elif kind == "resume":
        other.models.resume(name, 1, store=tmp_path)
    else:
        other.models.branch(name, 1, f"{name}-branch", store=tmp_path)
        other.table(rows, 2)  # it has only the name in common
    expected = [] if kind == "branch" else [version.snapshot_url]
    if expected:
        with pytest.raises(paramo.Aborted, match="--store or --forget-store"):
            other.erase(rows, [1])
        assert not list(tmp_path.rglob("erased"))
    assert other.erase(rows, [1], stores=expected).stores == expected
    paramo.SnapshotStore(source[1]).export(source[0], rows, tmp_path / "x.npz")
    assert (1 in np.load(tmp_path / "x.npz")["keys"]) == (kind == "branch")
    assert other.erase(rows, [2], forget_stores=source[1]).stores == []


def test_a_store_gets_only_the_logs_of_its_tables(client, table, tmp_path):
    train(client.table(f"x{table.name}", 2), [1])
    client.snapshot("s", tmp_path, tables=f"x{table.name}")
    assert client.erase(table.name, [1]).stores == []
    assert not (tmp_path / "erased").exists()


def test_a_dropped_table_is_erased_from_its_snapshots(
    nodes, client, table, tmp_path
):
    client.table(f"{table.name}z", 2)
    client.snapshot("s", tmp_path, tables=[table.name, f"{table.name}z"])
    client.drop(table.name)
    for stores in (), tmp_path:
        with pytest.raises(paramo.NotFound, match="check the name"):
            client.erase(f"{table.name}s", [1], dropped=True, stores=stores)
    assert not (tmp_path / "erased").exists()
    erase = "table", "erase", table.name, "--key=1"
    assert "--dropped" in cli_error(nodes, *erase)
    cli(nodes, *erase, "--dropped")
    assert restored(client, "s", tmp_path, tables=table.name) == KEYS - {1}


def test_concurrent_erasures_all_count(client, other, table, tmp_path):
    client.snapshot("s", tmp_path, tables=table.name)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda key: client.erase(table.name, [key]), range(4)))
    for cluster in client, other:
        assert restored(cluster, "s", tmp_path) == KEYS - set(range(4))


@pytest.mark.parametrize("point", ["announced", "deleted", "shared"])
def test_a_killed_erasure_is_completed_by_a_repeat(
    nodes, client, other, table, tmp_path, point
):
    erase = "table", "erase", table.name, "--key=1"
    with nodes.faults.hold(f"client.erase.{point}") as hold:
        process = start(nodes, *erase)
        hold.wait()
        client.erase(table.name, [2])
        client.snapshot("s", tmp_path, tables=table.name)
        hold.kill()
        process.wait()
    cli(nodes, *erase)
    for cluster in client, other:
        assert restored(cluster, "s", tmp_path) == KEYS - {1, 2}


def test_an_erasure_follows_a_restore_that_replaces_its_table(
    nodes, client, table, tmp_path
):
    client.snapshot("s", tmp_path, tables=table.name)
    with nodes.faults.hold("client.erase.deleted") as hold:
        process = start(nodes, "table", "erase", table.name, "--key=1")
        hold.wait()
        client.restore("s", tmp_path, overwrite=True)
    assert process.wait(TIMEOUT) == 0
    assert set(contents(client.table(table.name))) == KEYS - {1}


def test_a_snapshot_in_flight_to_a_new_store_obeys(
    nodes, client, other, table, tmp_path
):
    with nodes.faults.hold("coordinator.snapshot.cut") as hold:
        flags = "--to", tmp_path, "--table", table.name
        process = start(nodes, "snapshot", "create", "s", *flags)
        hold.wait()
        client.erase(table.name, [1])
    assert process.wait(TIMEOUT) == 0
    assert restored(other, "s", tmp_path) == KEYS - {1}


def test_a_snapshot_in_flight_starts_again_if_its_store_refuses_the_log(
    nodes, client, other, table, tmp_path
):
    (tmp_path / "erased").mkdir()
    (tmp_path / f"erased/{table.name}.erased-keys").touch()
    with nodes.faults.hold("coordinator.snapshot.cut") as hold:
        flags = "--to", tmp_path, "--table", table.name
        process = start(nodes, "snapshot", "create", "s", *flags)
        hold.wait()
        client.erase(table.name, [1])
    assert process.wait(TIMEOUT) == 0
    assert restored(other, "s", tmp_path, allow_erased_keys=True) == KEYS - {1}


@pytest.mark.parametrize("kind", ["copy", "branch", "restore"])
def test_an_erasure_just_before_a_publication_takes_effect(
    nodes, client, name, tmp_path, kind
):
    rows = make_model(client, name, rows=len(KEYS)).name
    version = client.models.publish(name, tmp_path)
    point, *arguments = {
        "copy": ["model", "model", "copy", name, f"{name}2"],
        "branch": ["model", "model", "branch", name, 1, f"{name}2"],
        "restore": [
            *("restore", "snapshot", "restore", version.snapshot),
            *("--from", version.snapshot_url, "--table", rows),
            f"--rename={rows}={name}2.rows",
        ],
    }[kind]
    with nodes.faults.hold(f"client.{point}.swept") as hold:
        process = start(nodes, *arguments)
        hold.wait()
        client.erase(rows, [1])
    assert process.wait(TIMEOUT) == 0
    assert set(contents(client.table(f"{name}2.rows"))) == KEYS - {1}


def test_the_record_survives_the_loss_of_the_coordinators_store(
    other, tmp_path
):
    store = tmp_path / "store"
    with RecoveryCluster(tmp_path, servers=1) as nodes:
        nodes.create()
        with paramo.connect(nodes.address) as client:
            make_model(client, "lost", rows=len(KEYS))
            version = client.models.publish("lost", store)
            client.snapshot("s", store, tables="lost.rows")
            client.erase("lost.rows", [1])
        nodes.kill_coordinator()
        nodes.replace_store(from_backup=False)
        shutil.rmtree(store / "erased")
        nodes.start_coordinator()
        wait_until(lambda: not nodes.run("cluster", "recover").returncode, 0.3)
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            assert restored(client, "s", store) == KEYS - {1}
            with pytest.raises(paramo.Aborted, match=version.snapshot_url):
                client.erase("lost.rows", [2], forget_stores=tmp_path / "gone")
            erase = "table", "erase", "lost.rows", "--key=3"
            assert "lost track of its stores" in cli_error(nodes, *erase)
            cli(nodes, *erase, "--store", store, "--no-other-stores")
            assert restored(other, "s", store) == KEYS - {1, 2, 3}
            assert client.erase("lost.rows", [4]).stores == [
                str(store),
                version.snapshot_url,
            ]
    assert restored(other, "s", store) == KEYS - {1, 2, 3, 4}
    other.models.branch("lost", 1, "found", store=store)
    assert set(contents(other.table("found.rows"))) == KEYS - {1, 2, 3, 4}


def test_a_trainer_does_not_choose_where_an_erasure_is_written(
    client, tmp_path
):
    store = tmp_path / "store"
    train(client.table("ads.loaded", 2), [1, 2])
    client.snapshot("s", store, tables="ads.loaded")
    with TlsCluster(tmp_path) as secure:
        secure.start()
        with (
            secure.connect("admin") as admin,
            secure.connect("trainer:ctr:ads.") as trainer,
        ):
            trainer.restore("s", store)
            with pytest.raises(paramo.Aborted, match="has only loaded"):
                admin.erase("ads.loaded", [1])
            assert not (store / "erased").exists()
            admin.erase("ads.loaded", [1], stores=store)
            assert admin.erase("ads.loaded", [2]).stores == [str(store)]


def test_roles_prefixes_and_clients_of_the_last_release(tmp_path):
    store = tmp_path / "store"
    with TlsCluster(tmp_path, f"--snapshot-locations={store}") as secure:
        secure.start()
        with (
            secure.connect("admin") as admin,
            secure.connect("trainer:ctr:ads.") as trainer,
        ):
            train(trainer.table("ads.rows", 2), sorted(KEYS))
            trainer.snapshot("s", store, tables="ads.rows")
            with pytest.raises(paramo.PermissionDenied, match="nothing was"):
                trainer.erase("ads.rows", [2])
            assert admin.erase("ads.rows", [1]).stores == [str(store)]
            shutil.rmtree(store / "erased")
            trainer.restore("s", store, overwrite=True)
            assert set(contents(trainer.table("ads.rows"))) == KEYS - {1}
        with secure.channel("admin") as old:
            for method, tables in ("List", ["ads.rows"]), ("Record", []):
                with pytest.raises(grpc.RpcError, match="upgrade th"):
                    call(old, f"Snapshots/{method}ErasedKeys", tables=tables)
