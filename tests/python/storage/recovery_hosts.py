"""A cluster on simulated hosts, and the ways in which such a host fails."""

import collections
import contextlib
import enum
import shutil

from support.hosts import Host
from support.processes import freeze, frozen
from support.recovery_cluster import RecoveryCluster
from support.storage_cluster import CLI_PERIOD, StartFailed, copy_sparse
from support.waiting import wait_until

# Small segments make the log start and delete files during a short run.
SERVER_FLAGS = ["--threads=2", "--memory-limit=1GiB",
                "--log-segment-bytes=64KiB"]


class Harm(enum.IntEnum):
    """What happens to a host. A later one loses at least as much."""

    NONE = 0
    CRASH = 1  # kill -9
    REMOUNT = 2  # the volume fails under the process, without a reboot
    POWER_LOSS = 3
    OLDER = 4  # the directory goes back to a copy of the running server
    RESTORED = 5  # the same, and the operator marks the copy


class HostCluster(RecoveryCluster):
    """Runs each process on its own host. Server N has the name server-N."""

    def __init__(self, root, calendar_library, *, servers, file_system):
        super().__init__(root, servers=servers)
        self.flags = SERVER_FLAGS
        self._offsets = collections.Counter()  # of the hosts' dates, in seconds
        with contextlib.ExitStack() as stack:
            self.hosts = {
                name: stack.enter_context(
                    Host(root / name, file_system, calendar_library))
                for name in ["coordinator", *self.servers]}
            self._hosts = stack.pop_all()

    def __exit__(self, *error):
        with self._hosts:
            super().__exit__(*error)

    def create(self, *flags):
        self.coordinator_flags = ["--restart-grace=5m", *flags]
        super().create()
        self.settle()

    def copy_directory(self, name):
        """Takes the copy to which Harm.OLDER and Harm.RESTORED go back."""
        with frozen(self.processes[name].pid):
            copy_sparse(self._directory(name), self.hosts[name].volume / "copy")

    def strike(self, harms):
        """Fails the hosts together, and leaves their processes down."""
        for name, harm in harms.items():
            if harm != Harm.REMOUNT:
                freeze(self.processes[name].pid)
        failed = [name for name, harm in harms.items()
                  if harm in (Harm.REMOUNT, Harm.POWER_LOSS)]
        for name in failed:
            self.hosts[name].fail_volume()
        self.kill(*harms)
        for name in failed:
            self.hosts[name].remount()
        for name, harm in harms.items():
            if harm == Harm.POWER_LOSS:
                self.hosts[name].reboot()
            elif harm >= Harm.OLDER:
                self._put_back(name, is_marked=harm == Harm.RESTORED)

    def set_date(self, name, offset):
        """Restarts the process for a step back, which stops gRPC's timers."""
        restarts = offset < self._offsets[name] and name in self.processes
        if restarts:
            self.terminate(name)
        self._offsets[name] = offset
        self.hosts[name].calendar.set(offset)
        if restarts:
            self.start()
            self.settle()

    def await_server(self, name):
        """Returns whether the server was refused until its copy was marked.

        That happens if the cluster state has changed since the copy.
        """
        try:
            self._wait(name)
            return False
        except StartFailed as failure:
            if "runs on an older copy" not in str(failure):
                raise
        self.kill(name)
        (self._directory(name) / "RESTORED").touch()
        self.start_server(name)
        return True

    def list_in_sync(self):
        """Returns the names of each shard's replicas, the primary first."""
        def replicas(shard):
            numbers = sorted(str(shard["in_sync"]).split(),
                             key=lambda number: int(number) != shard["primary"])
            return [f"server-{number}" for number in numbers]

        return [replicas(shard) for shard in self.cli("shard", "list")]

    def list_offline(self):
        return {shard["shard"] for shard in self.cli("shard", "list")
                if shard["state"] == "offline"}

    def lead(self, shard, name):
        """A replica that is still being checked or repaired may refuse."""
        command = ("shard", "transfer", str(shard),
                   f"--to={name.removeprefix('server-')}")
        wait_until(lambda: self.run(*command).returncode == 0, CLI_PERIOD)

    def find_problems(self):
        """Returns what each failing check of `paramo status` has found."""
        return {problem["check"]: problem["found"]
                for problem in self.cli("status")["problems"]}

    def _directory(self, name):
        return self.hosts[name].volume / name

    def _put_back(self, name, *, is_marked):
        shutil.rmtree(self._directory(name))
        (self.hosts[name].volume / "copy").rename(self._directory(name))
        if is_marked:
            (self._directory(name) / "RESTORED").touch()
        self.hosts[name].write_back()

    def _start(self, name, command):
        if name not in self.processes:
            self._keep_output(name)
        super()._start(name, [*self.hosts[name].wrapper, *command])

    def _keep_output(self, name):
        """The cause of a failure is often in the log of an earlier run."""
        if (self.root / f"{name}.out").exists():
            with open(self.root / f"{name}.earlier", "a") as earlier:
                earlier.write(self.output(name))
