"""A cluster of named servers that an operator grows, shrinks and breaks."""

import collections
import contextlib
import functools
import json
import shutil
import signal
import socket
import subprocess
import threading
import uuid

from support.processes import freeze, frozen
from support.recovery_cluster import RecoveryCluster
from support.storage_cluster import copy_sparse
from support.waiting import TIMEOUT

from paramo.local import binary

_LAST_LINES = 25
_BOOT_ID = "/proc/sys/kernel/random/boot_id"
_WITH_BOOT_ID = [
    *("unshare", "--mount", "sh", "-c"),
    f'mount --bind "$0" {_BOOT_ID} && exec "$@"',
]


class OperatedCluster(RecoveryCluster):
    """Starts servers without waiting for them, and keeps all their logs.

    `servers` has the names of the servers that exist, whether or not they run.
    With etcd, there are two coordinators. Each new server joins the smallest
    of `zones`.
    """

    def __init__(self, root, *, servers=3, replicas=2, zones="", etcd=False):
        super().__init__(root, servers=0, store="etcd" if etcd else "embedded")
        self.shards, self.replicas, self.zones = 8, replicas, zones
        self.flags = ["--threads=1", "--memory-limit=256MiB"]
        self.coordinators = ["coordinator", "coordinator-2"][: 1 + etcd]
        self.zone_of = {}
        self._expected = servers
        self._ports = contextlib.ExitStack()
        self._pauses = []
        for name in self.coordinators:
            self.move_address(name)
        for _ in range(servers):
            self.name_server()

    def __exit__(self, kind, error, traceback):
        with self._ports:
            self.resume()
            super().__exit__(kind, error, traceback)
        if error is not None:
            print(self.collect_last_lines())

    def collect_last_lines(self):
        """Returns the end of each log, continued across restarts."""
        parts = []
        for name in [*self.coordinators, *self.zone_of]:
            paths = [self.root / f"{name}.{end}" for end in ("earlier", "out")]
            logs = [x.read_text(errors="replace") for x in paths if x.exists()]
            lines = "".join(logs).splitlines()[-_LAST_LINES:]
            parts += [f"last lines of {name}:", *lines]
        return "\n".join(parts)

    @property
    def address(self):
        return ",".join(map(self.address_of, self.coordinators))

    def name_server(self):
        """Adds a server to `servers`, and returns its name."""
        name = f"server-{len(self.zone_of) + 1}"
        sizes = self.count_by_zone(self.list_undrained())
        self.zone_of[name] = min(self.zones, key=sizes.get, default="")
        self.servers.append(name)
        self.move_address(name)
        return name

    def count_by_zone(self, names):
        sizes = collections.Counter(self.zone_of[name] for name in names)
        return {zone: sizes[zone] for zone in self.zones}

    def move_address(self, name):
        """Reserves another port, which applies from the next start."""
        holder = self._ports.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        address = f"address=127.0.0.1:{holder.getsockname()[1]}"
        (self.root / f"{name}.addresses").write_text(address)

    def start(self, *names):
        """Starts the named processes, or all, unless they are running."""
        for name in names or [*self.coordinators, *self.servers]:
            if name in self.coordinators:
                self.start_coordinator(
                    f"--servers={self._expected}",
                    f"--shards={self.shards}",
                    f"--replicas={self.replicas}",
                    name=name,
                )
            else:
                zone = [f"--zone={self.zone_of[name]}"] if self.zones else []
                self.launch(name, f"--name={name}", *zone)

    def stop(self, *names, how=signal.SIGTERM):
        """Stops the processes together, also if they are starting or paused."""
        running = [name for name in names if name in self.processes]
        for name in running:
            self.processes[name].send_signal(how)
            self.processes[name].send_signal(signal.SIGCONT)
        for name in running:
            status = self.processes[name].wait(TIMEOUT)
            assert status >= 0 or status == -how, self.output(name)
            del self.processes[name]

    def crash(self, *names):
        if running := [name for name in names if name in self.processes]:
            self.kill(*running)

    def cut_power(self, *names):
        """A copy of a running server lacks what a power loss would take."""
        running = [name for name in names if name in self.processes]
        self.resume()
        for name in running:
            freeze(self.processes[name].pid)
        copied = [name for name in running if self.has_directory(name)]
        for name in copied:
            self.copy_directory(name, f"{name}.cut")
        self.crash(*running)
        for name in copied:
            self.put_back(f"{name}.cut", name)

    def pause(self, name, seconds):
        if process := self.processes.get(name):
            process.send_signal(signal.SIGSTOP)
            resume = functools.partial(process.send_signal, signal.SIGCONT)
            self._pauses.append(threading.Timer(seconds, resume))
            self._pauses[-1].start()

    def resume(self):
        """Ends all pauses."""
        while self._pauses:
            timer = self._pauses.pop()
            timer.cancel()
            timer.join()
            timer.function()

    def renew_boot_id(self, name):
        """Applies from the next start, where this process may mount."""
        if _can_mount():
            (self.root / f"{name}.boot").write_text(f"{uuid.uuid4()}\n")

    def has_directory(self, name):
        return name in self.servers and (self.root / name).exists()

    def copy_directory(self, name, target):
        """Adds to an existing `target`, as `rsync` does without --delete."""
        copy_sparse(self.root / name, self.root / target)

    def snapshot_directory(self, name, target):
        """Copies the directory of a running server at one instant."""
        with frozen(self.processes[name].pid):
            self.copy_directory(name, target)

    def put_back(self, source, name):
        self.wipe(name)
        (self.root / source).rename(self.root / name)

    def wipe(self, name):
        if (self.root / name).exists():
            shutil.rmtree(self.root / name)

    def lose_store(self):
        self.crash(*self.coordinators, "etcd")
        self.wipe(self.store.name)

    def say(self, *words):
        """Runs a command whose output is text."""
        return subprocess.run(
            [binary("paramo"), *words, f"--address={self.address}"],
            capture_output=True,
            text=True,
            check=False,
        )

    def ask(self, *words):
        """Returns a command's JSON, or None if the command fails."""
        done = self.run(*words, "--timeout=2s")
        return None if done.returncode else json.loads(done.stdout)

    def list_undrained(self):
        """Without a coordinator, no server counts as drained."""
        has_leader = any(name in self.processes for name in self.coordinators)
        listed = (has_leader and self.ask("server", "list")) or []
        is_drained = {one["name"]: one["drained"] for one in listed}
        return [name for name in self.servers if not is_drained.get(name)]

    def is_ready(self, name):
        """Asks the server's /readyz, once it has registered."""
        if not (self.root / f"{name}.ready").exists():
            return False
        self._wait(name)
        host, port = self.address_of(name, "metrics").split(":")
        with socket.create_connection((host, int(port)), TIMEOUT) as link:
            link.sendall(b"GET /readyz HTTP/1.1\r\nHost: test\r\n\r\n")
            with link.makefile("rb") as response:
                return b" 200 " in response.readline()

    def _start(self, name, command):
        if name in self.processes:
            return
        if (self.root / f"{name}.out").exists():
            with open(self.root / f"{name}.earlier", "a") as earlier:
                earlier.write(self.output(name))
        if (boot_id := self.root / f"{name}.boot").exists():
            command = [*_WITH_BOOT_ID, boot_id, *command]
        super()._start(name, command)


@functools.cache
def _can_mount():
    command = [*_WITH_BOOT_ID, "/dev/null", "true"]
    return shutil.which("unshare") is not None and not (
        subprocess.run(command, capture_output=True, check=False).returncode
    )
