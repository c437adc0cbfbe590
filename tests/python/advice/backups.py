"""The snapshots and copies of the random operator, and the keys it erases."""

import subprocess

from counted_load import ALL_KEYS, COLD_KEYS
from support.snapshots import command
from support.versions import describe

import paramo

_SNAPSHOTS_MAX = 3


class Backups:
    """Checks that every snapshot restores, and that no erased key returns.

    Its methods need a healthy cluster, except `erase`.
    """

    def __init__(self, site, random):
        self._site, self._cluster, self._load = site, site.cluster, site.load
        self._random = random
        self._store = self._cluster.root / "snapshots"
        self._copies = self._cluster.root / "copies"
        self._saved = {}  # for each snapshot, the rows of each table
        self._tried = {table: [] for table in self._load.tables}
        self._erased = {table: [] for table in self._load.tables}
        self._is_store_known = True
        self._is_list_lost = False

    def note_lost_store(self):
        """The coordinator no longer knows where the snapshots are."""
        self._is_store_known = False
        self._is_list_lost = True

    def erase(self):
        """Returns the command's warnings, or None if it has failed."""
        table = self._random.choice(self._load.tables)
        key = self._random.choice(COLD_KEYS)
        unknown = [self._copies] + [self._store] * (not self._is_store_known)
        flags = [f"--store={store}" for store in unknown if store.exists()]
        flags += ["--no-other-stores"] * self._is_list_lost
        self._tried[table].append(key)
        self._load.low[table][key] = 0
        done = self._cluster.run(
            *("table", "erase", table, f"--key={key}", *flags),
            *("--wait=5s", "--timeout=2s"),
        )
        self._site.note(f"  erase {table} {key}:", done.stderr[:200] or "done")
        if done.returncode:
            return None
        self._erased[table].append(key)
        self._load.high[table][key] = 0
        return done.stderr

    def take_snapshot(self):
        load, name = self._load, f"saved-{len(self._saved)}"
        with load.held():
            self._site.check_rows()
            self._cluster.cli(
                *("snapshot", "create", name, f"--to={self._store}"),
                *(f"--table={table}" for table in load.tables),
            )
            self._saved[name] = {x: load.low[x].copy() for x in load.tables}
        self._is_store_known = True
        if self._random.random() < 0.5:
            paramo.SnapshotStore(self._store).copy(name, self._copies)

    def take_or_restore(self):
        if len(self._saved) <= self._random.randrange(_SNAPSHOTS_MAX):
            self.take_snapshot()
            return
        store, name = self._random.choice(self._list())
        with self._load.held():
            self._site.check_rows()
            self._cluster.cli(
                "snapshot", "restore", name, f"--from={store}", "--overwrite"
            )
            for table in self._load.tables:
                bounds = self._bounds(name, table)
                self._load.low[table][:], self._load.high[table][:] = bounds
            self._site.check_rows()

    def copy_while_erasing(self):
        """The copy lacks the key, unless the erasure has named the copy."""
        address = f"--address={self._cluster.address}"
        with paramo.connect(self._cluster.address, timeout=60) as client:
            describe(client, "source", *self._load.tables)
            copy = command("model", "copy", "source", "copy", address)
            earlier = {x: list(keys) for x, keys in self._erased.items()}
            with subprocess.Popen(copy, stdout=subprocess.DEVNULL) as process:
                warnings = self.erase()
            assert process.returncode == 0
            entries = self._cluster.cli("model", "show", "copy")["entries"]
            for table in self._load.tables:
                copied = entries[table]["table"]
                is_named = f"table {copied} of another" in (warnings or "")
                erased = (earlier if is_named else self._erased)[table]
                assert not client.table(copied).pull(erased).any(), copied
            client.models.delete("copy")
            client.drop("source.model")

    def check_all(self):
        """Restores every listed snapshot, here and in a new cluster."""
        listed = self._list()
        assert {name for _, name in listed} == self._saved.keys()
        with (
            paramo.connect(self._cluster.address, timeout=60) as same,
            paramo.connect(paramo.LocalCluster(shards=1)) as new,
        ):
            for client in same, new:
                for store, name in listed:
                    client.restore(name, store, prefix="check.")
                    self._check_restored(client, name)
        self._site.note(f"  restored {len(listed)}, without", self._erased)

    def _check_restored(self, client, name):
        for table in self._load.tables:
            low, high = self._bounds(name, table)
            rows = client.table(f"check.{table}").pull(ALL_KEYS)[:, 0]
            wrong = ALL_KEYS[(rows < low) | (rows > high)].tolist()
            assert not wrong, f"{table} of {name} has the wrong rows {wrong}"
            client.drop(f"check.{table}")

    def _list(self):
        return [
            (store, snapshot.name)
            for store in (self._store, self._copies)
            if store.exists()
            for snapshot in paramo.SnapshotStore(store).list()
        ]

    def _bounds(self, name, table):
        """An erasure that has failed may or may not apply."""
        low, high = (self._saved[name][table].copy() for _ in range(2))
        low[self._tried[table]] = 0
        high[self._erased[table]] = 0
        return low, high
