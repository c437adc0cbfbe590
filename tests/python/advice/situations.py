"""Sequences of faults that chance would rarely produce.

Each starts from a healthy cluster, and takes the name of a random server.
"""

import signal
import time

from operated_site import Fault
from support.processes import frozen

NAMES = [
    "lose_most_servers",
    "lose_node_of_coordinator",
    "cut_power_after_restart",
    "restore_without_mark",
    "roll_back_volume",
    "move_in_two_passes",
    "crash_in_new_containers",
]


class Situations:
    def __init__(self, site, healer, operations, random):
        self._site, self._cluster = site, site.cluster
        self._healer, self._operations = healer, operations
        self._random = random

    def run(self, situation, name):
        self._healer.heal()
        getattr(self, situation)(name)
        self._healer.heal()

    def lose_most_servers(self, _):
        """Only one server is left, and it has every row."""
        cluster = self._cluster
        undrained = cluster.list_undrained()
        self._site.set_replicas(len(undrained))
        self._healer.heal()
        survivor = self._random.choice(undrained)
        others = [name for name in cluster.servers if name != survivor]
        for name in self._site.destroy_disks(*others):
            cluster.servers.remove(name)
        self._healer.heal()
        while len(cluster.servers) < 3:
            self._site.add_server()
        self._site.set_replicas(self._random.choice([2, 3]))

    def lose_node_of_coordinator(self, name):
        """An empty server may reach the empty store before the survivors."""
        cluster = self._cluster
        self._site.destroy_disks(name)
        cluster.lose_store()
        self._operations.backups.note_lost_store()
        survivors = [x.pid for x in cluster.processes.values()]
        with frozen(*survivors if self._random.random() < 0.7 else []):
            cluster.start(name, *cluster.coordinators)
            time.sleep(self._random.choice([0, 1, 3]))

    def cut_power_after_restart(self, name):
        """The primaries are uneven when the coordinator returns."""
        self._operations.restart(name)
        self._healer.heal()
        self._operations.cut_all_power(name)
        self._operations.trust_readiness(name)

    def restore_without_mark(self, name):
        """The server is refused until the operator does what its log says."""
        cluster = self._cluster
        cluster.stop(name)
        cluster.copy_directory(name, "backup")
        self._healer.heal()
        lost = set(self._site.lost)
        if self._site.destroy_disks(name):
            cluster.put_back("backup", name)
            self._site.unmarked.add(name)
            self._healer.heal()
            self._site.lost = lost
        cluster.wipe("backup")

    def roll_back_volume(self, name):
        """One server returns on an older volume, and an intact one is late."""
        cluster, load = self._cluster, self._site.load
        if cluster.replicas == 1:
            return
        with load.held():
            load.push(load.tables[0])  # opens a session
            cluster.crash(*cluster.coordinators)
            cluster.snapshot_directory(name, "older")
            for table in load.tables * 3:
                load.push(table)
            self._site.expect(Fault.OLDER_VOLUME)
            cluster.crash(*cluster.servers)
            cluster.put_back("older", name)
            # The copy is refused if the server got a newer state after it.
            self._site.unmarked.add(name)
            late = self._random.choice(
                [x for x in cluster.servers if x != name]
            )
            early = [x for x in cluster.servers if x != late]
            cluster.start(*cluster.coordinators, *early)
            # The shards go on without the late server after ten failure
            # timeouts, if all tables are synced.
            seconds = 20 if load.tables == ["synced"] else 3
            cluster.say(
                "wait", "cluster", "--allow-care", f"--timeout={seconds}s"
            )
            self._healer.heal()
            self._site.unmarked.discard(name)

    def move_in_two_passes(self, _):
        """The second pass leaves the obsolete files of the first in place."""
        cluster, load = self._cluster, self._site.load
        for name in cluster.servers:
            cluster.snapshot_directory(name, f"{name}.new")
        with load.held():
            for table in load.tables * (150 // len(load.tables)):
                load.push(table)
        cluster.stop(*cluster.servers, how=signal.SIGINT)
        for name in cluster.servers:
            cluster.copy_directory(name, f"{name}.new")
            cluster.put_back(f"{name}.new", name)

    def crash_in_new_containers(self, _):
        """Some runtimes give each container a boot id of its own."""
        self._site.expect(Fault.CRASH)
        self._cluster.crash(*self._cluster.servers)
        for name in self._cluster.servers:
            self._cluster.renew_boot_id(name)
