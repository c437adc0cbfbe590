"""A client of one table that knows what became of each of its pushes.

Each push adds 1 to a value of its own on every shard. A missing push therefore
reads as 0, and one that was applied twice as 2.
"""

import collections
import itertools

import numpy as np
from support.waiting import TIMEOUT

import paramo

DIM = 4  # pushes that share a row
_MASK = 2**64 - 1


class Ledger:
    def __init__(self, cluster, name, **options):
        self.name, self.durability = name, options["durability"]
        self.acknowledged = 0
        self._address, self._shards = cluster.address, cluster.shards
        self._options = {"dim": DIM, "rule": paramo.SGD(lr=1), **options}
        self._connect()
        table_id = next(table["id"] for table in self._client.tables()
                        if table["name"] == name)
        self._key_source = _keys_by_shard(table_id, self._shards)
        self._keys = []  # by row and shard
        self._fewest, self._most = [], []  # by push and shard
        self._pending = {}  # push -> future
        self._safe = 0  # no fault may lose the pushes before this one

    def close(self):
        self._client.close()

    def start_push(self):
        number = len(self._most)
        row, column = divmod(number, DIM)
        if column == 0:
            self._keys.append(next(self._key_source))
        gradients = np.zeros((self._shards, DIM), np.float32)
        gradients[:, column] = -1
        self._fewest.append([0] * self._shards)
        self._most.append([1] * self._shards)
        self._pending[number] = self._table.push_async(
            np.array(self._keys[row]), gradients)

    def finish_pushes(self):
        """Returns the errors of the pushes that failed."""
        errors = []
        for number, future in self._pending.items():
            try:
                future.result()
                self._fewest[number] = [1] * self._shards
                self.acknowledged += 1
            except paramo.ParamoError as error:
                errors.append(error)
                if error.applied == "no":
                    self._most[number] = [0] * self._shards
        self._pending = {}
        if errors:
            self.close()
            self._connect()
        return errors

    def push(self):
        self.start_push()
        assert self.finish_pushes() == []

    def note_safe(self):
        """Every later copy of a data directory has the pushes so far."""
        assert not self._pending
        self._safe = len(self._most)

    def at_risk(self):
        """Returns the pushes that a fault at this moment might lose."""
        return range(self._safe, len(self._most))

    def check(self, client, at_risk=(), lossy_shards=()):
        """Compares the rows with the ledger, and returns the missing parts.

        Only the parts of `at_risk` on `lossy_shards` may be missing. Later
        checks expect exactly the rows that this one has read.
        """
        assert not self._pending
        rows = client.table(self.name).pull(np.ravel(self._keys))
        by_push = rows.reshape(-1, self._shards, DIM).transpose(0, 2, 1)
        counts = by_push.reshape(-1, self._shards)[:len(self._most)]
        extra = np.argwhere(counts > self._most).tolist()
        assert not extra, f"{self.name}: too often (push, shard): {extra}"
        missing = np.argwhere(counts < self._fewest).tolist()
        lost = [(push, shard) for push, shard in missing
                if push not in at_risk or shard not in lossy_shards]
        assert not lost, f"{self.name}: missing (push, shard): {lost}"
        self._fewest, self._most = counts.tolist(), counts.tolist()
        return len(missing)

    def _connect(self):
        self._client = paramo.connect(
            self._address, timeout=TIMEOUT, deadline=TIMEOUT)
        self._table = self._client.table(self.name, **self._options)


def _keys_by_shard(table_id, shards):
    """Yields lists of unused keys, one for each shard (docs/formats)."""
    unused = [collections.deque() for _ in range(shards)]
    for key in itertools.count():
        unused[_mix(_mix(table_id) ^ key) * shards >> 64].append(key)
        if all(unused):
            yield [keys.popleft() for keys in unused]


def _mix(x):
    x = (x + 0x9E3779B97F4A7C15) & _MASK
    x = ((x ^ (x >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
    x = ((x ^ (x >> 27)) * 0x94D049BB133111EB) & _MASK
    return x ^ (x >> 31)
