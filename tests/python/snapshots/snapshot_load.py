"""Client processes whose pushes can be checked exactly in a snapshot."""

import collections
import itertools
import sys
import time

import numpy as np
from support.processes import spawn

import paramo

DIM = 16
KEYS = 4096  # per writer
PAIRED = np.arange(64)  # in every push; enough keys to touch every shard
IN_FLIGHT = 4
BEGUN, ACKNOWLEDGED, HURRIED = 0, 1, 2
PAUSE = 0.25  # seconds before each push of a client that is not hurried


def increments(keys):
    return np.full((len(keys), DIM), -1, np.float32)


def keys_of(push):
    """The paired keys and a window that moves over the other keys."""
    window = (push * 8 + np.arange(8)) % (KEYS - len(PAIRED))
    return np.concatenate([PAIRED, len(PAIRED) + window])


def counts_after(pushes):
    """The value of each of a writer's keys after its first pushes."""
    laps, rest = divmod(pushes * 8, KEYS - len(PAIRED))
    others = laps + (np.arange(KEYS - len(PAIRED)) < rest)
    return np.concatenate([np.full(len(PAIRED), pushes), others])


class Client:
    """A child process with a ledger of its pushes that survives SIGKILL."""

    def __init__(self, role, address, table, number, directory):
        self.table = table
        self.keys = np.arange(KEYS) + number * KEYS
        path = directory / f"ledger-{number}"
        self.ledger = np.memmap(path, np.int64, "w+", shape=3)
        self.killed = False
        self.process = spawn([
            sys.executable, __file__, role, address, table, str(number), path])

    @property
    def begun(self):
        return int(self.ledger[BEGUN])

    @property
    def acknowledged(self):
        assert self.killed or self.process.poll() is None, "a client failed"
        return int(self.ledger[ACKNOWLEDGED])

    def hurry(self, is_hurried):
        """Makes the client push without a pause, or ends that."""
        self.ledger[HURRIED] = is_hurried

    def kill(self):
        """Stops the process as an injected fault."""
        self.killed = True
        self.stop()

    def stop(self):
        self.process.kill()
        self.process.wait()


def pace(ledger):
    for _ in range(10):
        if ledger[HURRIED]:
            return
        time.sleep(PAUSE / 10)


def write(table, first_key, ledger):
    pending = collections.deque()
    for push in itertools.count():
        pace(ledger)
        keys = keys_of(push) + first_key
        ledger[BEGUN] += 1
        pending.append(table.push_async(keys, increments(keys)))
        if len(pending) == IN_FLIGHT:
            pending.popleft().result()
            ledger[ACKNOWLEDGED] += 1


def train(cluster, table, ledger):
    """Each round adds 1 to the paired rows, whoever contributes to it."""
    with cluster.job("train", sync=paramo.BSP(), workers=2) as job:
        while True:
            pace(ledger)
            table.pull(PAIRED)
            ledger[ACKNOWLEDGED] = job.step
            ledger[BEGUN] = job.step + 1
            table.push(PAIRED, increments(PAIRED))
            job.clock()


def main(role, address, table, number, path):
    ledger = np.memmap(path, np.int64, "r+")
    with paramo.connect(address, deadline=120) as cluster:
        if role == "writer":
            write(cluster.table(table), int(number) * KEYS, ledger)
        else:
            train(cluster, cluster.table(table), ledger)


if __name__ == "__main__":
    main(*sys.argv[1:])
