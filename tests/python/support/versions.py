"""A model without PyTorch, and checks that run on every kind of store."""

import itertools
import json
from concurrent.futures import ThreadPoolExecutor

from support.processes import spawn
from support.snapshots import command, contents, train
from support.waiting import wait_until

import paramo

ROW_BYTES = 32 + 4 * 32 * 2  # the header, the value and Adagrad's slot


def describe(cluster, name, *tables):
    entry = {"kind": "parameter", "shape": [None, 32], "placement": "table"}
    entries = {table: entry | {"table": table} for table in tables}
    manifest = {"format": 1, "origin": name, "dense": "servers"}
    paramo.Records(cluster, f"{name}.model").commit(
        {"manifest": json.dumps(manifest | {"entries": entries}).encode()}
    )


def make_model(cluster, name, rows=100, **options):
    """Returns the model's only table of parameters."""
    rule = paramo.Adagrad(lr=0.1)
    table = cluster.table(f"{name}.rows", 32, rule=rule, **options)
    train(table, range(rows))
    describe(cluster, name, table.name)
    return table


def contents_of(cluster, name, version, store=None):
    cluster.models.branch(name, version, "branch", store=store)
    found = contents(cluster.table("branch.rows"))
    cluster.models.delete("branch")
    return found


def check_concurrent_writers(cluster, name, store):
    """Each change takes effect once, and retention races with promotions."""
    table, versions = make_model(cluster, name), paramo.Versions(name, store)
    versions.promote(cluster.models.publish(name, store, keep=2))

    def work(thread):
        numbers, changes = [], []
        for turn in range(3):
            train(table, [thread], turn)
            numbers.append(cluster.models.publish(name).number)
            for move, target in (
                (versions.promote, numbers[-1] - 1),
                (versions.promote, "latest"),
                (versions.rollback, "production"),
            ):
                try:
                    changes.append(move(target, notes=f"{thread}.{turn}"))
                except (paramo.NotFound, paramo.FailedPrecondition) as error:
                    assert "retention" in str(error) or "return" in str(error)
        return numbers, [x for x in changes if x.previous != x.version]

    with ThreadPoolExecutor(3) as pool:
        numbers, changes = zip(*pool.map(work, range(3)), strict=True)
    assert sorted(itertools.chain(*numbers)) == list(range(2, 11))
    history = versions.history()
    assert sorted(history[1:], key=str) == sorted(sum(changes, []), key=str)
    assert all(a.version == b.previous for a, b in itertools.pairwise(history))
    assert versions.aliases() == {"production": history[-1].version}
    kept = versions.list()
    snapshots = paramo.SnapshotStore(kept[0].snapshot_url)
    assert {x.name for x in snapshots.list()} == {x.snapshot for x in kept}
    for version in kept:
        snapshots.verify(version.snapshot)
    assert len(kept) <= 4


def check_killed_publishers(cluster, name, store, is_writing):
    """Kills the command once `is_writing()`, unless it ends first."""
    table, versions = make_model(cluster, name), paramo.Versions(name, store)
    states = {"first": contents(table)}
    versions.promote(cluster.models.publish(name, store, notes="first", keep=2))
    for turn in range(3):
        train(table, [turn])
        states[str(turn)] = contents(table)
        arguments = "publish", name, "--address", cluster.address
        with spawn(
            command("model", *arguments, "--notes", turn)
        ) as process:
            wait_until(lambda: process.poll() is not None or is_writing(), 1e-3)
            process.kill()
        cluster.models.publish(name, notes=str(turn))
    for version in versions.list():
        assert contents_of(cluster, name, version) == states[version.notes]
    assert versions.aliases() == {"production": 1}
