"""The ordinary operations and faults among which the random operator chooses.

Each takes the name of a random server. None waits for health afterwards, so
that their effects overlap.
"""

import signal
import time

from backups import Backups
from healing import SERVERS_MAX
from operated_site import Fault
from support.waiting import wait_until

WEIGHTS = {
    "restart": 5,
    "stop": 2,
    "start": 5,
    "kill": 4,
    "crash": 4,
    "pause": 4,
    "reboot": 1,
    "cut_power": 3,
    "add": 3,
    "drain": 2,
    "undrain": 2,
    "remove": 2,
    "lose_server": 2,
    "replace_disk": 3,
    "restart_in_turn": 1,
    "restart_all": 2,
    "crash_all": 2,
    "cut_all_power": 2,
    "change_replicas": 3,
    "restart_coordinator": 2,
    "kill_coordinator": 2,
    "pause_coordinator": 1,
    "lose_store": 1,
    "restore_store": 1,
    "snapshot_or_restore": 2,
    "erase": 3,
    "copy_while_erasing": 1,
    "create_or_drop": 2,
    "trust_readiness": 3,
    "heal": 5,
}


class Operations:
    def __init__(self, site, healer, random):
        self._site, self._cluster = site, site.cluster
        self._healer, self._random = healer, random
        self.backups = Backups(site, random)

    def heal(self, _):
        self._healer.heal()

    def trust_readiness(self, _):
        """A start script trains as soon as `paramo wait cluster` succeeds."""
        self._cluster.resume()
        words = "wait", "cluster", "--allow-care", "--timeout=1s"
        if self._cluster.say(*words).returncode == 0:
            self._site.check_rows()

    # One server

    def stop(self, name):
        self._cluster.stop(name)

    def start(self, _):
        cluster = self._cluster
        names = [*cluster.coordinators, *cluster.servers]
        down = [name for name in names if name not in cluster.processes]
        for name in self._random.sample(down, min(len(down), 2)):
            cluster.start(name)

    def restart(self, name):
        self._cluster.stop(name)
        if self._random.random() < 0.5:
            self._cluster.move_address(name)
        self._cluster.start(name)

    def kill(self, name):
        self._site.expect(Fault.CRASH)
        self._cluster.crash(name)

    def crash(self, name):
        self.kill(name)
        self._cluster.start(name)

    def pause(self, name):
        self._cluster.pause(name, self._random.choice([0.5, 1.5, 5]))

    def reboot(self, name):
        self._cluster.stop(name)
        self._cluster.renew_boot_id(name)
        self._cluster.start(name)

    def cut_power(self, name):
        self._site.expect(Fault.POWER_LOSS)
        self._cluster.cut_power(name)
        self._cluster.start(name)

    def add(self, _):
        if len(self._cluster.servers) < SERVERS_MAX:
            self._site.add_server()

    def drain(self, name):
        if len({*self._cluster.list_undrained()} - {name}) >= 2:
            self._cluster.ask("server", "drain", name, "--within=0s")

    def undrain(self, _):
        drained = {*self._cluster.servers} - {*self._cluster.list_undrained()}
        if drained:
            self._cluster.ask("server", "undrain", min(drained))

    def remove(self, name):
        has_spare = len({*self._cluster.list_undrained()} - {name}) >= 3
        if has_spare and self._cluster.ask(
            "server", "drain", name, "--within=5s"
        ):
            self._cluster.stop(name)
            self.lose_server(name)

    def lose_server(self, name):
        if len(self._cluster.servers) > 3 and self._site.destroy_disks(name):
            self._cluster.servers.remove(name)

    def replace_disk(self, name):
        self._site.destroy_disks(name)
        self._cluster.start(name)

    # All servers

    def restart_in_turn(self, _):
        self._healer.heal()
        errors = self._site.load.errors
        before = len(errors)
        for name in self._cluster.servers:
            self.restart(name)
            wait_until(lambda name=name: self._cluster.is_ready(name), 0.1)
        assert errors[before:] == []

    def restart_all(self, _):
        self._cluster.stop(*self._cluster.servers, how=signal.SIGINT)
        self._cluster.stop(*self._cluster.coordinators)
        self.start_in_any_order()

    def crash_all(self, _):
        self._site.expect(Fault.CRASH)
        others = self._random.choice(
            [[], [*self._cluster.coordinators, "etcd"]]
        )
        self._cluster.crash(*self._cluster.servers, *others)
        self.start_in_any_order()

    def cut_all_power(self, _):
        self._site.expect(Fault.POWER_LOSS)
        self._cluster.cut_power(*self._cluster.processes)
        self.start_in_any_order()

    def start_in_any_order(self):
        names = [*self._cluster.coordinators, *self._cluster.servers]
        for name in self._random.sample(names, len(names)):
            self._cluster.start(name)
            time.sleep(self._random.choice([0, 0, 0, 1]))

    # The coordinators

    def change_replicas(self, _):
        self._site.set_replicas(self._random.choice([1, 2, 2, 3, 3]))

    def restart_coordinator(self, _):
        name = self._random.choice(self._cluster.coordinators)
        self._cluster.stop(name)
        self._cluster.start(name)

    def kill_coordinator(self, _):
        self._cluster.crash(self._random.choice(self._cluster.coordinators))

    def pause_coordinator(self, _):
        self.pause(self._random.choice(self._cluster.coordinators))

    def lose_store(self, _):
        """A recovery needs a server that has seen the newest state."""
        self._healer.heal()
        self._cluster.lose_store()
        self.backups.note_lost_store()
        self._healer.heal()

    def restore_store(self, _):
        """Saves the store the first time, and puts it back the next time."""
        cluster = self._cluster
        self._healer.heal()
        cluster.crash(*cluster.coordinators, "etcd")
        if (cluster.root / "store.saved").exists():
            cluster.put_back("store.saved", cluster.store.name)
        else:
            cluster.copy_directory(cluster.store.name, "store.saved")
        self._healer.heal()

    # Tables

    def snapshot_or_restore(self, _):
        self._healer.heal()
        self.backups.take_or_restore()

    def erase(self, _):
        self.backups.erase()

    def copy_while_erasing(self, _):
        self._healer.heal()
        self.backups.copy_while_erasing()

    def create_or_drop(self, _):
        # A weaker durability would change how all shards return.
        durability = f"--durability={self._site.load.tables[0]}"
        if self._cluster.ask("table", "drop", "scratch", "--yes") is None:
            self._cluster.ask(
                "table", "create", "scratch", "--dim=2", durability
            )
