"""What an operator has done to a cluster, and what that allows it to lose."""

import enum
import time

from support.storage_cluster import CLI_PERIOD
from support.waiting import wait_until


class Fault(enum.Enum):
    CRASH = enum.auto()
    POWER_LOSS = enum.auto()
    LOST_DISK = enum.auto()  # never that of a shard's last in-sync replica
    OLDER_VOLUME = enum.auto()


# From the table of docs/reference/guarantees.md.
_AT_RISK = {
    Fault.CRASH: {"replicated"},
    Fault.POWER_LOSS: {"replicated", "logged"},
    Fault.OLDER_VOLUME: {"replicated", "logged"},
}


class Site:
    """A cluster with its load.

    Attributes:
        faults: those since the cluster was last healthy.
        lost: the numbers of the servers whose directories are gone.
        unmarked: the names of the servers that were restored without a mark.
    """

    def __init__(self, cluster, load):
        self.cluster, self.load = cluster, load
        self.faults = set()
        self.lost = set()
        self.unmarked = set()
        self._began = time.monotonic()

    def note(self, *words):
        date = time.strftime("%H:%M:%S")
        print(
            f"{date} {time.monotonic() - self._began:6.1f}", *words, flush=True
        )

    def expect(self, fault):
        """Call it before the fault."""
        self.faults.add(fault)
        self.load.at_risk |= _AT_RISK.get(fault, set())

    def add_server(self):
        self.cluster.start(self.cluster.name_server())

    def set_replicas(self, count):
        self.cluster.replicas = count
        self.cluster.stop(*self.cluster.coordinators)
        self.cluster.start(*self.cluster.coordinators)

    def destroy_disks(self, *names):
        """Kills the servers, and deletes each directory that is not needed.

        Returns the names of the servers that have lost theirs.
        """
        self.expect(Fault.CRASH)
        self.cluster.crash(*names)
        # A server that counts as up may still get its backups dropped.
        wait_until(lambda: not self._find_up(names), CLI_PERIOD)
        servers = self.cluster.ask("server", "list")
        shards = self.cluster.ask("shard", "list")
        if not servers or not shards or self._find_up(names, servers):
            return []
        numbers = {one["name"]: one["server"] for one in servers}
        in_sync = [set(map(int, x["in_sync"].split())) for x in shards]
        destroyed = []
        for name in names:
            if name not in numbers or numbers[name] in self.lost:
                continue
            if all(x - self.lost - {numbers[name]} for x in in_sync):
                self.expect(Fault.LOST_DISK)
                self.lost.add(numbers[name])
                self.cluster.wipe(name)
                destroyed.append(name)
        self.note("  destroyed the disks of", destroyed)
        return destroyed

    def check_rows(self):
        """Requires that the cluster serves, and that each loss has a cause."""
        with self.load.held():
            losses = self.cluster.cli("cluster", "losses", "--timeout=60s")
            assert self.faults or not losses, f"without a fault: {losses}"
            self.load.check({name for x in losses for name in x["tables"]})

    def _find_up(self, names, servers=None):
        servers = servers or self.cluster.ask("server", "list") or []
        return {x["name"] for x in servers if x["status"] != "down"} & {*names}
