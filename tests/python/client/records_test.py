"""Record stores and mailboxes (docs/formats/records.md).

PARAMO_SEED chooses other transfers and another moment for the fault.
"""

import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from support.storage_cluster import FAILOVER, StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.records import Mailbox

ROW_BYTES = 768
ACCOUNTS = [f"account/{i}" for i in range(6)]


def keys_of(cluster, name):
    batches = cluster.table(name).scan()
    return sorted(key for batch in batches for key in batch.keys.tolist())


def balances(store):
    records = store.get(ACCOUNTS)
    return {name: int(record.value) for name, record in records.items()}


def encode(balance):
    return str(balance).encode().ljust(16 * ROW_BYTES)  # too large for a sweep


def transfer(store, source, target):
    """Moves 1 by compare-and-set."""
    while True:
        found = store.get([source, target])
        values = {
            source: encode(int(found[source].value) - 1),
            target: encode(int(found[target].value) + 1),
        }
        expect = {name: record.version for name, record in found.items()}
        if store.commit(values, expect) is not None:
            return


def test_a_commit_is_applied_only_if_every_expectation_holds(cluster, name):
    store = paramo.Records(cluster, name)
    first = store.commit({"a": b"1", "b": b"", "é/c": b"333"})
    assert store.commit({"a": b"2"}, {"a": first, "b": 0}) is None
    assert store.commit({"a": b"2"}, {"a": first, "d": first}) is None
    second = store.commit({"a": b"2", "b": None}, {"b": first, "d": 0})
    assert second not in (None, first)
    assert paramo.Records(cluster, name).get(["a", "a", "b", "é/c"]) == {
        "a": paramo.Record(b"2", second),
        "é/c": paramo.Record(b"333", first),
    }
    assert store.list("é/") == {"é/c": paramo.RecordInfo(first, 3)}
    store.commit({"a": None, "é/c": None})
    assert store.list() == {} and store.exists()


def test_only_a_written_record_creates_the_table(cluster, name):
    store = paramo.Records(cluster, name)
    assert store.get(["a"]) == {} and store.list() == {}
    assert store.commit({"a": b"1"}, {"a": 7}) is None
    assert store.commit({"a": None}) is not None
    assert not store.exists()


def test_values_of_any_length_and_thousands_of_names(cluster, name):
    data = random.Random(1).randbytes(7 << 20)
    sizes = [*range(3000), len(data)]
    values = {f"value/{size}": data[:size] for size in sizes}
    paramo.Records(cluster, name).commit(values)
    found = paramo.Records(cluster, name).get(values)
    assert all(found[key].value == value for key, value in values.items())


def test_a_store_follows_its_name_through_a_drop(cluster, name):
    store = paramo.Records(cluster, name)
    old = store.commit({"a": b"1"})
    cluster.drop(name)
    new = paramo.Records(cluster, name).commit({"a": b"2"})
    assert store.commit({"a": b"3"}, {"a": old}) is None
    assert store.get(["a"]) == {"a": (b"2", new)}
    cluster.drop(name)
    assert not store.exists()


def test_bad_input_is_refused_and_changes_nothing(cluster, name):
    store = paramo.Records(cluster, name)
    version = store.commit({"n" * 1024: b""})
    for values in ({"": b""}, {"n" * 1025: b""}, {"a": "text"}, {1: b""}):
        with pytest.raises(paramo.InvalidArgument):
            store.commit(values)
    with pytest.raises(paramo.InvalidArgument, match="a version"):
        store.commit({"a": b""}, {"a": -1})
    with pytest.raises(paramo.InvalidArgument, match="must be a list"):
        store.get("a")
    with pytest.raises(paramo.ResourceExhausted, match="65537 records"):
        store.commit({str(i): b"" for i in range(65536)})
    assert store.list() == {"n" * 1024: (version, 0)}


def test_a_table_of_another_kind_is_refused(cluster, name):
    cluster.table(name, dim=256)
    with pytest.raises(paramo.FailedPrecondition, match="not a record store"):
        paramo.Records(cluster, name).commit({"a": b"1"})
    with pytest.raises(paramo.FailedPrecondition, match="not a mailbox"):
        Mailbox(cluster, name).read([0])
    assert keys_of(cluster, name) == []


def test_each_changed_row_is_reported(cluster, name):
    paramo.Records(cluster, name).commit({"a": b"1"})
    table = cluster.table(name)
    parts = ["commit 1", "the directory", "record a"]
    for key, part in zip(keys_of(cluster, name), parts, strict=True):
        row = table.pull([key])
        table.assign([key], np.ones_like(row))
        with pytest.raises(paramo.DataLoss, match=f"{part} is damaged"):
            paramo.Records(cluster, name).get(["a"])
        table.assign([key], row)


def test_a_small_commit_writes_twice_and_is_swept_later(cluster, name):
    store = paramo.Records(cluster, name)
    store.commit({"a": b""})
    before = cluster.stats
    store.commit({"a": b"1"})
    for kind in ("pushes", "pulls"):
        assert cluster.stats[kind] - before[kind] == 2
    for _ in range(126):
        store.commit({"a": b"1"})
    # Two markers, the hint, the directory, and the values of the last epoch.
    assert len(keys_of(cluster, name)) == 2 + 1 + 1 + 64


def test_a_commit_does_not_build_on_an_outdated_or_lost_one(cluster, name):
    store, other = (paramo.Records(cluster, name) for _ in range(2))
    first = store.commit({"a": b"1"})
    other.commit({"a": b"2", "b": b"2"})
    assert store.commit({"a": b"3"}, {"a": first}) is None
    other.commit({"c": b"4"})
    store.commit({"lost": b"5"})
    assert list(other.list()) == ["a", "b", "c", "lost"]

    cluster.table(name).delete([4])
    paramo.Records(cluster, name).commit({"d": b"6"})
    store.commit({"e": b"7"})
    assert list(other.list()) == ["a", "b", "c", "d", "e"]


def test_a_closed_cluster_refuses_calls(address, name):
    with paramo.connect(address) as cluster:
        store = paramo.Records(cluster, name)
    with pytest.raises(paramo.FailedPrecondition):
        store.list()


def test_a_mailbox_returns_whole_messages_and_keeps_no_old_rows(cluster, name):
    mailbox = Mailbox(cluster, name)
    assert mailbox.read([0]) == {}
    data = random.Random(1).randbytes(5000)
    last = 2**43 - 1
    messages = {0: b"", 1: data[:752], 2: data[:753], last: data}
    for slot, message in messages.items():
        mailbox.write(slot, message)
    assert mailbox.read([*messages, 2, 3]) == messages
    with pytest.raises(paramo.InvalidArgument, match="slot"):
        mailbox.write(last + 1, b"")

    cluster.table(name).delete([(2 << 21) + 1])
    assert mailbox.read([2]) == {}
    mailbox.write(last, b"short")
    for slot in range(4):
        mailbox.delete(slot)
    assert mailbox.read(messages) == {last: b"short"}
    assert keys_of(cluster, name) == [last << 21]


def test_snapshots_during_commits_restore_consistent_stores(
    cluster, name, tmp_path
):
    store = paramo.Records(cluster, name)
    store.commit(dict.fromkeys(ACCOUNTS, encode(0)))
    transfer(store, *ACCOUNTS[:2])
    stop = threading.Event()

    def keep_transferring():
        while not stop.is_set():
            transfer(store, *ACCOUNTS[:2])

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(keep_transferring)
        try:
            for number in range(3):
                cluster.snapshot(f"s{number}", tmp_path, tables=[name])
        finally:
            stop.set()
        writer.result()
    final = balances(store)
    for number in range(3):
        cluster.restore(f"s{number}", tmp_path, prefix=f"s{number}.")
        copy = paramo.Records(cluster, f"s{number}.{name}")
        saved = balances(copy)
        assert sum(saved.values()) == 0
        assert 0 < saved[ACCOUNTS[1]] <= final[ACCOUNTS[1]]
        transfer(copy, *ACCOUNTS[:2])
    assert balances(store) == final

    newer = store.commit({"late": b""})
    cluster.restore("s2", tmp_path, overwrite=True)
    assert store.commit({"late": b"1"}, {"late": newer}) is None
    assert balances(store) == saved


def test_concurrent_transfers_are_exact_when_a_server_dies(tmp_path):
    seed = int(os.environ.get("PARAMO_SEED", "53"))
    print(f"PARAMO_SEED={seed}")
    draw = random.Random(seed)
    plans = [[draw.sample(ACCOUNTS, 2) for _ in range(44)] for _ in range(3)]
    done, progress = [], threading.Semaphore(0)

    def write(plan):
        with paramo.connect(servers.address, deadline=TIMEOUT) as own:
            store = paramo.Records(own, "bank")
            for pair in plan:
                transfer(store, *pair)
                done.append(pair)
                if len(done) % 2:
                    progress.release()

    def audit():
        while not all(writer.done() for writer in writers):
            seen = balances(paramo.Records(cluster, "bank"))
            assert len(seen) == len(ACCOUNTS) and sum(seen.values()) == 0
            progress.acquire(timeout=0.5)

    with StorageCluster(tmp_path, servers=2, shards=2,
                        failure_timeout=FAILOVER) as servers:
        servers.start()
        with (
            paramo.connect(servers.address, deadline=TIMEOUT) as cluster,
            ThreadPoolExecutor(4) as pool,
        ):
            store = paramo.Records(cluster, "bank")
            store.commit(dict.fromkeys(ACCOUNTS, encode(0)))
            writers = [pool.submit(write, plan) for plan in plans]
            auditor = pool.submit(audit)
            moment = draw.randrange(20, 80)
            wait_until(lambda: len(done) >= moment or auditor.done())
            servers.kill(draw.choice(servers.servers))
            for future in (*writers, auditor):
                future.result()
            expected = dict.fromkeys(ACCOUNTS, 0)
            for source, target in done:
                expected[source] -= 1
                expected[target] += 1
            assert balances(store) == expected
            # 133 commits leave 2 markers and 5 rows of the open epoch; a
            # stalled writer may add one. The values have 96, the directory 1.
            assert 104 <= len(keys_of(cluster, "bank")) <= 104 + len(plans)
