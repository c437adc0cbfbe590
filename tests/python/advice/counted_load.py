"""A light load of whole numbers, for which the right rows are always known."""

import contextlib
import threading

import numpy as np

import paramo

DIM = 4
# The load pushes to the hot keys, and the operator erases cold ones.
HOT_KEYS, COLD_KEYS = np.arange(384), np.arange(384, 512)
ALL_KEYS = np.arange(512)
_COLD_VALUE = 7
_KEYS_PER_CALL = 48
_PAUSE_SECONDS = 0.08
_DEADLINE_SECONDS = 30


class CountedLoad:
    """Has one table for each durability, and named after it.

    Each row lies between `low` and `high`. These differ only after a call whose
    outcome is unknown.

    Attributes:
        at_risk: the tables that may have lost pushes since the last check.
        errors: of the calls that have failed.
    """

    def __init__(self, address, tables, seed):
        self.tables = tables
        self.at_risk = set()
        self.errors = []
        self.pushes = 0
        start = np.where(ALL_KEYS < len(HOT_KEYS), 0.0, _COLD_VALUE)
        self.low = {name: start.copy() for name in tables}
        self.high = {name: start.copy() for name in tables}
        self._address = address
        self._random = np.random.default_rng(seed)
        self._client = None
        self._turn = threading.RLock()
        self._is_over = threading.Event()
        self._failure = None
        self._thread = threading.Thread(target=self._run)

    def start(self):
        with paramo.connect(self._address, timeout=_DEADLINE_SECONDS) as client:
            for name in self.tables:
                rule = paramo.SGD(lr=1)
                table = client.table(name, dim=DIM, rule=rule, durability=name)
                rows = np.full((len(COLD_KEYS), DIM), _COLD_VALUE, np.float32)
                table.assign(COLD_KEYS, rows)
        self._thread.start()

    def stop(self):
        self._is_over.set()
        if self._thread.is_alive():
            self._thread.join()
        self._disconnect()

    def held(self):
        """A context in which only the caller uses the tables."""
        return self._turn

    def raise_failure(self):
        if self._failure is not None:
            raise self._failure

    def push(self, name):
        keys = self._random.choice(HOT_KEYS, _KEYS_PER_CALL, replace=False)
        added = self._random.integers(1, 4, len(keys))
        table = self._open(name)
        self.high[name][keys] += added
        table.push(keys, -np.repeat(added[:, None], DIM, 1).astype(np.float32))
        self.low[name][keys] += added
        self.pushes += 1

    def check(self, recorded):
        """Reads all rows, and from then on expects exactly those.

        A table may lack pushes only if it is at risk and among `recorded`.
        """
        with self._turn:
            self._disconnect()  # a recovery ends all sessions
            for name in self.tables:
                may_lack = name in self.at_risk and name in recorded
                rows = self._pull(name, ALL_KEYS, may_lack=may_lack)
                self.low[name][:] = self.high[name][:] = rows

    def _pull(self, name, keys, *, may_lack):
        low, high = self.low[name][keys], self.high[name][keys]
        rows = self._open(name).pull(keys)
        assert (rows == rows[:, :1]).all(), f"{name} has torn rows"
        rows = rows[:, 0]
        assert not (extra := keys[rows > high].tolist()), (
            f"{name} has too much in the rows {extra}"
        )
        assert may_lack or not (lacking := keys[rows < low].tolist()), (
            f"{name} lacks acknowledged pushes in the rows {lacking}"
        )
        return rows

    def _run(self):
        while not self._is_over.wait(_PAUSE_SECONDS):
            with self._turn:
                try:
                    self._step(self._random.choice(self.tables).item())
                except paramo.ParamoError as error:
                    self.errors.append(error)
                    self._disconnect()
                except AssertionError as failure:
                    self._failure = failure
                    return

    def _step(self, name):
        if self._random.random() < 0.8:
            self.push(name)
        elif name not in self.at_risk:
            keys = self._random.choice(HOT_KEYS, _KEYS_PER_CALL, replace=False)
            try:
                self._pull(name, keys, may_lack=False)
            except AssertionError:
                if name not in self.at_risk:  # since a fault during the pull
                    raise

    def _open(self, name):
        if self._client is None:
            self._client = paramo.connect(
                self._address,
                timeout=_DEADLINE_SECONDS,
                deadline=_DEADLINE_SECONDS,
            )
        return self._client.table(name)

    def _disconnect(self):
        client, self._client = self._client, None
        if client is not None:
            with contextlib.suppress(paramo.ParamoError):
                client.close()
