"""`paramo serve` with slow loads, overload, sick peers and 8-bit rows."""

import contextlib
import json
import os
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

import grpc
import numpy as np
import pytest
from support.fault_points import FaultPoints
from support.local_cluster import PatientCluster
from support.processes import frozen, started
from support.serving import page, plain_channel, release, serve, wrap_replica
from support.snapshots import command, train
from support.tls import call
from support.versions import describe, make_model
from support.waiting import TIMEOUT, wait_until

import paramo

KEYS = {"m.rows": np.arange(90, 110)}
QUERY = np.ones(32, np.float32)


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    """Has four versions of 100 rows."""
    store = tmp_path_factory.mktemp("store")
    with paramo.connect(PatientCluster(shards=2)) as cluster:
        table = make_model(cluster, "m")
        for number in range(4):
            train(table, [number])
            release(cluster, "m", store)
    return store


@pytest.fixture
def versions(store):
    versions = paramo.Versions("m", store)
    versions.promote(1)
    return versions


@pytest.fixture
def faults(tmp_path, monkeypatch):
    with FaultPoints() as faults:
        monkeypatch.setenv("PARAMO_BIN", str(wrap_replica(faults, tmp_path)))
        yield faults


def metric(local, name, index=0):
    text = page(local.metrics_addresses[index], "/metrics")[1]
    pattern = rf"^paramo_serve_{re.escape(name)} (\S+)$"
    return float(re.search(pattern, text, re.M)[1])


def health(local, index=0):
    return page(local.metrics_addresses[index], "/healthz")[1].strip()


@pytest.mark.parametrize(("rolls_back", "first"), [(False, 2), (True, 3)])
def test_only_a_rollback_interrupts_a_load(
    store, versions, faults, rolls_back, first
):
    with (
        serve("m", store) as (local, client),
        faults.hold("serve.switch.after") as switched,
    ):
        with faults.hold("serve.load.next") as load:
            versions.promote(2)
            load.wait()
            if rolls_back:
                versions.rollback()
            versions.promote(3)
            wait_until(lambda: client.status()[0]["wanted_version"] == 3)
            assert client.lookup(KEYS).version == 1
        switched.wait()
        assert client.lookup(KEYS).version == first
        switched.release()
        local.wait_for(3)
        assert metric(local, "load_failures_total") == 0


def test_a_pinned_load_delays_no_switch(store, versions, faults):
    def give_up_on_version_4():
        with pytest.raises((paramo.Unavailable, paramo.DeadlineExceeded)):
            client.lookup(KEYS, version=4, deadline=0.2)

    with serve("m", store) as (local, client):
        with faults.hold("serve.load.other") as load:
            wait_until(lambda: load.held or give_up_on_version_4())
            local.wait_for(versions.promote(3).version)
            local.wait_for(versions.rollback().version)
        assert client.lookup(KEYS, version=4).version == 4


def test_shards_that_load_different_versions_meet(store, versions):
    with serve("m", store, shards=2) as (local, client):
        with (
            frozen(local.pids[1]),
            paramo.Replicas(local.addresses[0]) as first,
        ):
            versions.promote(2)
            wait_until(lambda: 2 in first.status()[0]["loaded"])
            versions.promote(3)
        local.wait_for(3)
        assert client.lookup(KEYS).version == 3


def test_one_chunk_loads_in_parallel_and_is_verified(
    cluster, name, tmp_path, faults
):
    rows = np.random.default_rng(0).random((4500, 1024), np.float32)
    table = cluster.table(f"{name}.rows", 1024)
    table.assign(range(len(rows)), rows)  # three parts of up to 8 MiB
    describe(cluster, name, table.name)
    release(cluster, name, tmp_path)
    local = paramo.LocalReplicas(name, tmp_path, flags=["--memory-limit=2GiB"])
    # The records and the table each pass the point before their first chunk.
    with (
        faults.hold("serve.load.next", allowed=2) as load,
        local.start(wait=False),
    ):
        wait_until(lambda: len(load.held) >= 3)
        load.release()
        local.wait_for(1)
        with paramo.Replicas(local, deadline=TIMEOUT) as client:
            got = client.lookup({table.name: range(len(rows))})
        assert np.array_equal(got.rows[table.name], rows)
    chunks = tmp_path.glob("**/chunks/*/*")
    chunk = max(chunks, key=lambda path: path.stat().st_size)
    intact = chunk.read_bytes()
    for damaged in intact[:-9] + b"?" * 9, intact[: len(intact) // 2]:
        chunk.write_bytes(damaged)
        with pytest.raises(paramo.DataLoss, match=chunk.name):
            local.start()


def test_excess_searches_are_refused_and_lookups_pass(store, versions, faults):
    count = len(os.sched_getaffinity(0)) + 40  # the queue holds about 33
    with (
        serve("m", store, "--memory-limit=256MiB") as (local, client),
        ThreadPoolExecutor(count) as pool,
    ):
        with faults.hold("serve.search.running"):
            runs = [
                pool.submit(client.topk, "m.rows", QUERY, 1)
                for _ in range(count)
            ]
            with pytest.raises(paramo.ResourceExhausted, match="overloaded"):
                next(as_completed(runs, TIMEOUT)).result()
            # The client's throttle counts the calls of the last half second,
            # so few of these wait for a lookup.
            for turn in range(200):
                with pytest.raises(
                    paramo.ResourceExhausted, match="overloaded: more searches"
                ):
                    client.topk("m.rows", QUERY, 1)
                if turn % 20 == 0:
                    assert client.lookup(KEYS).version == 1
        refused = sum(run.exception() is not None for run in runs)
        assert refused <= count - 33
        # The client has repeated none, and has not sent most of the later 200.
        name = 'responses_total{method="Retrieve",outcome="overloaded"}'
        assert 0 < metric(local, name) < refused + 100


def test_lookups_in_memory_need_no_thread(store, versions):
    def request_threads():
        names = []
        for path in Path(f"/proc/{local.pids[0]}/task").glob("*/comm"):
            with contextlib.suppress(OSError):  # the thread has just ended
                names.append(path.read_text())
        return names.count("request\n")

    with serve("m", store) as (local, client), ThreadPoolExecutor(32) as pool:
        replies = pool.map(client.lookup, [KEYS] * 320)
        assert {reply.version for reply in replies} == {1}
        local.wait_for(versions.promote(2).version)
        for number in 1, 2:
            reply = client.lookup({"m.rows": np.arange(5000)}, version=number)
            assert reply.version == number
        assert request_threads() == 0
        client.topk("m.rows", QUERY, 1)
        assert request_threads() == 1


@pytest.mark.parametrize("shards", [1, 3])
def test_long_lookups_of_mixed_widths_match_pulls(
    cluster, name, tmp_path, shards
):
    random = np.random.default_rng(0)
    tables = [
        cluster.table(f"{name}.t{dim}", dim, init=paramo.Normal(1))
        for dim in (1, 64, 300)
    ]
    for table in tables:
        table.assign(range(500), random.random((500, table.dim), np.float32))
    describe(cluster, name, *(table.name for table in tables))
    release(cluster, name, tmp_path)
    sizes = [0, 1, 218, 219, 1023, 1024, 1025, 4000]  # around a step's end
    with (
        serve(name, tmp_path, shards=shards) as (local, _),
        paramo.Replicas(local.addresses[0], deadline=TIMEOUT) as client,
    ):
        for _ in range(40):
            keys = {
                table.name: random.permutation(4000)[: random.choice(sizes)]
                for table in tables
            }
            got = client.lookup(keys)
            for table, part in zip(tables, keys.values(), strict=True):
                assert np.array_equal(got.rows[table.name], table.pull(part))
                assert np.array_equal(got.found[table.name], part < 500)


def test_a_held_copy_delays_no_search(store, versions, faults):
    group = serve("m", store, shards=2, copies=2)
    with (
        group as (local, _),
        paramo.Replicas(local, deadline=600) as client,
        faults.hold("serve.search.running", pid=local.pids[3]) as hold,
    ):
        # Without hedges, half of these would take a quarter of the deadline.
        for _ in range(12):
            assert client.topk("m.rows", QUERY, 3).keys.shape == (3,)
        hold.wait()


def test_a_lost_shard_fails_health_but_no_probe(store, versions):
    with serve("m", store, shards=2) as (local, _):
        local.kill(1)
        wait_until(lambda: "shard 1 does not respond" in health(local))
        assert metric(local, "healthy") == 0
        for probe in "/readyz", "/livez", "/startupz":
            assert page(local.metrics_addresses[0], probe)[0] == 200
        local.restart(1)
        wait_until(lambda: health(local) == "ok")


@pytest.mark.parametrize(
    "flag", ["--replica", "--alias", "--store", "--row-format", "--approximate"]
)
def test_a_peer_with_a_wrong_flag_is_reported(store, versions, tmp_path, flag):
    other = shutil.copytree(store, tmp_path / "other")
    paramo.Versions("m", other).promote(2)
    with serve("m", store, copies=2) as (local, _):
        local.kill(1)
        wrong = {"--replica": 0, "--alias": "latest", "--store": other}
        wrong |= {"--row-format": "int8", "--approximate": "m.rows"}
        flags = {"--replica": 1, "--store": store, flag: wrong[flag]}
        arguments = [f"{name}={value}" for name, value in flags.items()]
        peers, listen = local.address, local.addresses[1]
        arguments += ["--model=m", f"--peers={peers}", f"--listen={listen}"]
        with started(command("serve", *arguments)):
            report = wait_until(lambda: flag in (x := health(local)) and x)
            assert local.addresses[1] in report
            assert page(local.metrics_addresses[0], "/readyz")[0] == 200


def test_a_search_names_the_process_without_an_index(store, versions):
    with serve("m", store, shards=2) as (local, _):
        address = local.addresses[1]
        with (
            paramo.Replicas(address, deadline=TIMEOUT) as client,
            pytest.raises(paramo.FailedPrecondition, match=f"on {address};"),
        ):
            client.topk("m.rows", QUERY, 3, approximate=True)


def test_two_metrics_under_a_tables_two_names_fail_health(
    cluster, name, tmp_path
):
    table = make_model(cluster, name)
    entry = {"kind": "parameter", "shape": [None, 32], "placement": "table"}
    manifest = {"format": 1, "origin": name, "dense": "servers"}
    manifest["entries"] = {"weight": entry | {"table": table.name}}
    records = paramo.Records(cluster, f"{name}.model")
    records.commit({"manifest": json.dumps(manifest).encode()})
    release(cluster, name, tmp_path)
    flag = f"--approximate=weight,{table.name}:cosine"
    with serve(name, tmp_path, flag) as (local, _):
        wait_until(lambda: "two metrics to the table" in health(local))


def test_age_and_unknown_keys(store, versions):
    published = min(path.stat().st_mtime for path in store.rglob("*.manifest"))
    with serve("m", store, shards=2) as (local, _):
        with paramo.Replicas(local.addresses[0], deadline=TIMEOUT) as first:
            first.lookup(KEYS)
        counts = [
            metric(local, name, index)
            for index in (0, 1)
            for name in ("keys_total", "unknown_keys_total")
        ]
        assert counts == [20, 10, 0, 0]
        least = time.time() - published - 0.1
        assert least < metric(local, "version_age_seconds") < least + TIMEOUT


def test_old_connections_are_replaced_without_errors(store, versions):
    states = []
    with (
        serve("m", store, "--max-connection-age=100ms") as (local, client),
        plain_channel(local.addresses[0]) as channel,
    ):

        def has_reconnected():
            assert call(channel, "Serving/Lookup").version == 1
            assert client.lookup(KEYS).version == 1
            return states.count(grpc.ChannelConnectivity.READY) >= 2

        channel.subscribe(states.append)
        wait_until(has_reconnected)
        channel.unsubscribe(states.append)


def test_int8_rows_stay_within_half_a_step(cluster, name, tmp_path):
    table = make_model(cluster, name, 2000, init=paramo.Normal(1))
    keys, expected = np.arange(2100), {}
    for turn in range(3):
        table.delete(range(50 * turn, 50 * turn + 20))
        train(table, range(10 * turn, 200, 7), turn)
        stored = table.topk(QUERY, len(keys)).keys
        expected[release(cluster, name, tmp_path)] = table.pull(keys), stored
    flag = "--row-format=int8"
    with serve(name, tmp_path, flag, shards=2) as (_, client):
        # A row takes 32 + 4 + 16 bytes, and the split may be uneven.
        assert client.status()[0]["memory_bytes"] < 1500 * 52 + 10_000
        for version, (rows, stored) in expected.items():
            got = client.lookup({table.name: keys}, version=version)
            served = got.rows[table.name]
            step = np.abs(rows).max(1, keepdims=True) / 127
            assert (np.abs(served - rows) <= 0.501 * step).all()
            assert (got.found[table.name] == np.isin(keys, stored)).all()
            best = client.topk(table.name, QUERY, 10, version=version)
            scores = np.sort(served[stored] @ QUERY)[::-1][:10]
            np.testing.assert_allclose(best.scores, scores, rtol=1e-5)
