"""A coordinator and servers whose directories outlive their processes."""

import json
import os
import signal
import subprocess
import urllib.request
from pathlib import Path

from paramo.local import binary
from support import settling
from support.fault_points import FaultPoints
from support.processes import spawn
from support.waiting import TIMEOUT, wait_until

# The coordinator's largest --failure-timeout, which a busy machine does not
# reach. A test that needs a failover passes FAILOVER.
PATIENT = "60s"
FAILOVER = "1s"
# Seconds between two runs of the command line in a wait. One run takes as much
# processor time as half a second of an idle cluster.
CLI_PERIOD = 0.3


class StartFailed(Exception):
    """A process exited before it was ready."""


class StorageCluster:
    """Keeps its state in `root`. A process restarts on its earlier address.

    Every server gets `flags`, and every coordinator gets `coordinator_flags`.
    `faults` controls the fault points of all its processes. A test that needs
    the balancer passes `--balance-after` to the coordinator.
    """

    def __init__(self, root, *, servers=1, shards=4, flags=(), wrapper=(),
                 failure_timeout=PATIENT, coordinator_flags=()):
        self.root = Path(root)
        self.root.mkdir(exist_ok=True)
        self.servers = [f"server-{i + 1}" for i in range(servers)]
        self.shards = shards
        self.flags = list(flags)
        self.coordinator_flags = list(coordinator_flags)
        self.wrapper = list(wrapper)
        self.failure_timeout = failure_timeout
        # Replaces `address` for the servers, for example with that of a relay.
        self.coordinator_route = None
        self.faults = FaultPoints()
        self.processes = {}
        self._launched_servers = set()
        self._balances = False

    def __enter__(self):
        return self

    def __exit__(self, kind, error, traceback):
        self.kill()
        self.faults.close()
        if error is not None:
            for path in sorted(self.root.glob("*.out")):
                print(path.name, path.read_text(errors="replace")[-3000:])

    @property
    def address(self):
        return self.address_of("coordinator")

    @property
    def shape_flags(self):
        """The flags with which a coordinator creates this cluster."""
        return [f"--servers={len(self.servers)}", f"--shards={self.shards}"]

    def address_of(self, name, service="address"):
        """`service` is a key of the ready file, such as "metrics"."""
        return self._ready(name)[service]

    def start(self):
        """Starts every process that is not running."""
        self.start_coordinator(*self.shape_flags)
        self.start_servers()

    def start_coordinator(self, *flags, name="coordinator"):
        """Passes no `shape_flags`. The name must begin with "coordinator"."""
        self._start(name, [binary("paramo-coordinator"),
                           *self.coordinator_flags, *flags])
        self._wait(name)

    def start_servers(self, *names, wait=True):
        """Starts the named servers, or all of them, at the same time."""
        for name in names or self.servers:
            self.launch(name)
        if wait:
            for name in names or self.servers:
                self._wait(name)

    def start_server(self, name, *flags, listen=None):
        """Servers that start in the order of their names get matching ids."""
        if listen:
            (self.root / f"{name}.addresses").write_text(f"address={listen}")
        self.launch(name, *flags)
        self._wait(name)

    def launch(self, name, *flags):
        """Starts a server unless it is running, and does not wait for it."""
        route = self.coordinator_route or self.address
        self._launched_servers.add(name)
        self._start(name, [*self.wrapper, binary("paramo-server"),
                           f"--coordinator={route}", *self.flags, *flags])

    def stop(self):
        """Stops the coordinator first, so that no replica is dropped."""
        for name in ["coordinator", *self.servers]:
            self.terminate(name)

    def terminate(self, name):
        """Sends SIGTERM, and requires a clean exit."""
        self.processes[name].terminate()
        assert self.processes[name].wait(TIMEOUT) == 0
        del self.processes[name]

    def kill(self, *names):
        """Kills the named processes, or all of them at the same moment."""
        victims = [self.processes.pop(n) for n in names or list(self.processes)]
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for process in victims:
                process.send_signal(number)
        for process in victims:
            process.wait()

    def cli(self, *args):
        done = subprocess.run(
            [binary("paramo"), *args, f"--address={self.address}",
             "--output=json"], stdout=subprocess.PIPE, check=True)
        return json.loads(done.stdout)

    def problems(self):
        return found_by_check(self.cli("status")["problems"])

    def output(self, name):
        return (self.root / f"{name}.out").read_text(errors="replace")

    def metric(self, name, metric):
        return _number_after(self._metrics(name), metric)

    def settle(self):
        """Waits as `settling.settle` does, until the running servers are up.

        The coordinator must also notice each killed server, so the test needs
        FAILOVER for that. A frozen server keeps the cluster from settling.
        """
        running = [name for name, process in self.processes.items()
                   if name in self._launched_servers and process.poll() is None]
        settling.settle(self.address, len(running), balances=self._balances)

    def proc(self, name, file, field):
        """Returns a number from a file in the process's /proc directory."""
        path = Path(f"/proc/{self.processes[name].pid}/{file}")
        return _number_after(path.read_text(), f"{field}:")

    def _metrics(self, name):
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        url = f"http://{self.address_of(name, 'metrics')}/metrics"
        with direct.open(url) as page:
            return page.read().decode()

    def _ready(self, name):
        text = (self.root / f"{name}.addresses").read_text()
        return dict(line.split("=", 1) for line in text.splitlines())

    def _start(self, name, command):
        if name in self.processes:
            return
        # On an address that nothing else uses, the port stays free while the
        # process is down.
        listen = f"127.77.{os.getpid() % 256}.1:0"
        if (self.root / f"{name}.addresses").exists():
            listen = self.address_of(name)
        ready = self.root / f"{name}.ready"
        ready.unlink(missing_ok=True)
        # A flag in `command` takes precedence over these variables.
        environment = os.environ | self.faults.environment
        if name.startswith("coordinator"):
            environment = failure_detection(self.failure_timeout) | environment
            self._balances = _has_balancer(command, environment)
        self.processes[name] = spawn(
            [*command, f"--listen={listen}", f"--ready-file={ready}",
             "--metrics-listen=127.0.0.1:0", f"--data-dir={name}"],
            cwd=self.root, env=environment, log=self.root / f"{name}.out")

    def _wait(self, name):
        process, ready = self.processes[name], self.root / f"{name}.ready"
        wait_until(lambda: ready.exists() or process.poll() is not None)
        if process.poll() is not None:
            raise StartFailed(self.output(name))
        ready.with_suffix(".addresses").write_text(ready.read_text())


def copy_sparse(source, target):
    """Copies a directory's contents, but not the zeros of its log buffers."""
    subprocess.run(["cp", "-aT", "--sparse=always", source, target], check=True)


def failure_detection(timeout):
    """Returns the variables that give a coordinator this failure timeout.

    Heartbeats also carry the servers' progress, so they stay frequent. Repairs
    start at once, leases are short, and the balancer is off. None leaves all at
    their defaults.
    """
    if timeout is None:
        return {}
    return {"PARAMO_FAILURE_TIMEOUT": timeout,
            "PARAMO_HEARTBEAT_INTERVAL": "150ms",
            "PARAMO_BALANCE_AFTER": "0s",
            "PARAMO_RESTART_GRACE": "0s",
            "PARAMO_WORKER_LEASE": "3s"}


def found_by_check(rows):
    """Returns the finding of each health check that has not passed."""
    return {x["check"]: x["found"] for x in rows if x["verdict"] != "ok"}


def _has_balancer(command, environment):
    flags = dict(str(word).partition("=")[::2] for word in command)
    default = environment.get("PARAMO_BALANCE_AFTER")
    return flags.get("--balance-after", default) != "0s"


def _number_after(text, label):
    lines = (line.split() for line in text.splitlines())
    return next(float(words[1]) for words in lines if words[:1] == [label])
