"""Random operations of clusters and their copies on shared stores.

PARAMO_SNAPSHOT_SEEDS=FIRST-LAST selects other seeds.
"""

import collections
import contextlib
import os
import random
import shutil
from dataclasses import dataclass, field

import paramo
import pytest
from support.local_cluster import PatientCluster
from support.snapshots import contents, train
from support.storage_cluster import copy_sparse
from support.waiting import wait_until

SEEDS = [int(seed) for seed in
         os.environ.get("PARAMO_SNAPSHOT_SEEDS", "1").split("-")]
TABLES = ("hot", "frozen")
KEEP = 1
# The number of times that each operation runs, in random order.
OPERATIONS = {"change": 30, "snapshot": 20, "scheduled_run": 6, "delete": 5,
              "copy": 5, "copy_by_hand": 2, "pin": 3, "damage": 2,
              "roll_back": 3, "clone": 1}


@dataclass
class Member:
    """A cluster, and the scheduled snapshots that its retention may delete."""

    directory: object
    cluster: object = None
    scheduled: set = field(default_factory=set)

    def start(self):
        self.cluster = paramo.connect(
            PatientCluster(1, shards=2, directory=self.directory))

    def state(self, prefix=""):
        return {name: contents(self.cluster.table(prefix + name))
                for name in TABLES}


class World:
    def __init__(self, root, seed, stack):
        self.root, self.stack = root, stack
        self.random = random.Random(seed)
        self.stores = [root / "shared", root / "archive"]
        self.saved = {}  # (store, name) -> the state at the cut
        self.pinned = set()
        self.damaged = set()  # names of files
        self.members = []
        self.counts = collections.Counter()
        for store in self.stores:
            store.mkdir()
        first = self.add(Member(root / "production"))
        for name in TABLES:
            train(first.cluster.table(name, dim=2, rule=paramo.Adagrad()),
                  range(300))
        self.clone()
        self.snapshot()

    def add(self, member):
        member.start()
        self.stack.callback(lambda: member.cluster.close())
        self.members.append(member)
        return member

    def new_name(self):
        self.counts["names"] += 1
        return f"s{self.counts['names']}"

    def pick(self):
        if not self.saved:
            self.snapshot()
        return self.random.choice(list(self.saved))

    def is_intact(self, store, name):
        """Only damage that this test did may fail verification."""
        try:
            paramo.SnapshotStore(store).verify(name)
        except paramo.DataLoss as error:
            assert any(file in error.message for file in self.damaged), error
            return False
        return True

    def change(self):
        table = self.random.choice(self.members).cluster.table("hot")
        table.delete(self.random.sample(range(400), 5))
        train(table, self.random.sample(range(400), 10),
              seed=self.random.randrange(1000))

    def snapshot(self):
        member, name = self.random.choice(self.members), self.new_name()
        [store] = self.random.choices(self.stores, weights=[4, 1])
        member.cluster.snapshot(name, store, full=self.random.random() < 0.1)
        self.saved[store, name] = member.state()
        self.counts["increments"] += bool(
            paramo.SnapshotStore(store).describe(name).parent)

    def scheduled_run(self):
        member, store = self.random.choice(self.members), self.stores[0]
        cluster = member.cluster

        def result():
            [status] = cluster.snapshot_schedules()
            return (status.last_snapshot or status.last_error) and status

        def run():
            cluster.set_snapshot_schedule("auto", store, every=3600, keep=KEEP)
            status = wait_until(result)
            cluster.delete_snapshot_schedule("auto")
            # Two runs in one second have the same name.
            assert status.last_snapshot or "already exists" in status.last_error
            return status.last_snapshot

        name = wait_until(run)
        self.saved[store, name] = member.state()
        member.scheduled.add(name)
        listed = {info.name for info in paramo.SnapshotStore(store).list()}
        for old in member.scheduled - listed:
            assert (store, old) not in self.pinned
            if self.saved.pop((store, old), None):
                assert len(member.scheduled & listed) >= KEEP
                self.counts["expired"] += 1

    def delete(self):
        store, name = self.pick()
        if (store, name) in self.pinned:
            with pytest.raises(paramo.FailedPrecondition, match="pinned"):
                paramo.SnapshotStore(store).delete(name)
        else:
            paramo.SnapshotStore(store).delete(name)
            del self.saved[store, name]

    def copy(self):
        store, name = self.pick()
        target, new_name = self.random.choice(self.stores), self.new_name()
        try:
            paramo.SnapshotStore(store).copy(name, target, new_name=new_name)
        except paramo.DataLoss:
            assert not self.is_intact(store, name)
        else:
            paramo.SnapshotStore(target).verify(new_name)
            self.saved[target, new_name] = self.saved[store, name]

    def copy_by_hand(self):
        """Garbage is collected between the chunks and the manifest."""
        member, name = self.random.choice(self.members), self.new_name()
        source, store = self.root / name, self.random.choice(self.stores)
        member.cluster.snapshot(name, source)
        shutil.copytree(source / "chunks", store / "chunks", dirs_exist_ok=True)
        member.cluster.snapshot("brief", store)
        paramo.SnapshotStore(store).delete("brief")
        shutil.copy(source / f"manifests/{name}.manifest", store / "manifests")
        self.saved[store, name] = member.state()

    def pin(self):
        store, name = self.pick()
        if (store, name) in self.pinned:
            paramo.SnapshotStore(store).unpin(name)
        else:
            paramo.SnapshotStore(store).pin(name)
        self.pinned ^= {(store, name)}

    def damage(self):
        store, _ = self.pick()
        # File names are random, so the seed determines the order by age.
        chunk = self.random.choice(sorted(
            store.glob("chunks/*/*"), key=lambda path: path.stat().st_mtime_ns))
        data = bytearray(chunk.read_bytes())
        data[self.random.randrange(len(data))] ^= 1 << self.random.randrange(8)
        chunk.write_bytes(data)
        self.damaged.add(chunk.name)

    def roll_back(self):
        store, name = self.pick()
        member = self.random.choice(self.members)
        expected = member.state()
        if self.is_intact(store, name):
            member.cluster.restore(name, store, overwrite=True)
            expected = self.saved[store, name]
        else:
            with pytest.raises(paramo.DataLoss):
                member.cluster.restore(name, store, overwrite=True)
        assert member.state() == expected

    def clone(self):
        original = self.random.choice(self.members)
        original.cluster.close()
        copy = Member(self.root / f"copy-{len(self.members)}",
                      scheduled=set(original.scheduled))
        copy_sparse(original.directory, copy.directory)
        original.start()
        self.add(copy)

    def check(self, restored):
        """Checks the listings, and restores what is not yet in `restored`."""
        assert {(store, info.name): info.pinned for store in self.stores
                for info in paramo.SnapshotStore(store).list()} == {
                    key: key in self.pinned for key in self.saved}
        member = self.members[0]
        for (store, name), state in self.saved.items():
            if self.is_intact(store, name) and (store, name) not in restored:
                member.cluster.restore(name, store, prefix="check.",
                                       overwrite=True)
                assert member.state("check.") == state, name
                for table in TABLES:
                    member.cluster.drop(f"check.{table}")
                restored.add((store, name))


@pytest.mark.parametrize("seed", range(SEEDS[0], SEEDS[-1] + 1))
def test_a_snapshot_that_verifies_restores_its_clusters_rows(tmp_path, seed):
    with contextlib.ExitStack() as stack:
        world = World(tmp_path, seed, stack)
        operations = list(collections.Counter(OPERATIONS).elements())
        world.random.shuffle(operations)
        restored = set()
        for operation in operations:
            print(operation)
            getattr(world, operation)()
            world.check(restored)
        print(world.counts)
        assert world.counts["increments"] and len(restored) > 10
