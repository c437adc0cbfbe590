"""Trains TorchRec models under TorchRec and under Paramo, across test hosts.

    deploy/python tests/bench/python/network_bench.py [SHAPE...]

Every process has its own network namespace, and packets between them are
delayed. The processes still share this machine's cores and disk. A sleep stands
for the GPU that would run the dense layers. The systems take turns in each
round, and each of Paramo's trials has a new cluster.

Prints a JSON line of medians per step for each shape and system, and then a
table. Needs root, iproute2 and dnsmasq.
"""

import argparse
import contextlib
import dataclasses
import json
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from delayed_network import DelayedNetwork

from paramo.local import binary

Figures = dict[str, float]


@dataclasses.dataclass(frozen=True)
class Shape:
    rows: int  # of each table
    dim: int
    batch: int  # examples per worker
    device_ms: float
    bags: tuple[int, ...] = ()  # ids per example and table; none for sequences


@dataclasses.dataclass(frozen=True)
class Trial:
    """What one worker needs to know to train one system."""

    shape: str
    system: str
    batch: int
    steps: int
    device_ms: float
    workers: int
    rank: int
    host: str
    address: str  # of the coordinator, or of TorchRec's rendezvous
    tls_dir: str | None


# The 214 ids of an example in MLPerf's DLRM-DCNv2.
DCN_BAGS = (3, 2, 1, 2, 6, 1, 1, 1, 1, 7, 3, 8, 1)
DCN_BAGS += (6, 9, 5, 1, 1, 1, 12, 100, 27, 10, 3, 1, 1)
SHAPES = {
    "onehot": Shape(100_000, 16, batch=2048, device_ms=100, bags=(1,) * 26),
    "multihot": Shape(100_000, 64, batch=512, device_ms=100, bags=DCN_BAGS),
    "sequence": Shape(1_000_000, 128, batch=256, device_ms=200),
}
# Where Paramo's systems keep the dense layers, and their prefetch's staleness.
SYSTEMS = {
    "servers": ("servers", None),
    "prefetch": ("servers", 0),
    "stale": ("servers", 1),
    "hybrid": ("allreduce", 1),
    "hybrid-exact": ("allreduce", 0),
}
TLS = "+tls"
COLUMNS = ["torchrec", "servers", "prefetch", "stale", "hybrid", "stale" + TLS]
COORDINATOR, PORT = "192.0.2.1", 7700


def cpu_ms(processes: list[subprocess.Popen]) -> float:
    """Returns the mean user and system time of the processes so far."""
    stats = (Path(f"/proc/{x.pid}/stat").read_text() for x in processes)
    ticks = sum(int(x) for stat in stats for x in stat.split()[13:15])
    return 1000 * ticks / os.sysconf("SC_CLK_TCK") / max(len(processes), 1)


class Testbed:
    """The hosts and workers that all trials share, until `stack` is closed."""

    def __init__(
        self, args: argparse.Namespace, stack: contextlib.ExitStack
    ) -> None:
        self._args = args
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._server_hosts = [f"192.0.2.{2 + i}" for i in range(args.servers)]
        worker_hosts = [f"192.0.2.{128 + i}" for i in range(args.workers)]
        self._network = DelayedNetwork(
            self._folder,
            stack,
            [COORDINATOR, *self._server_hosts, *worker_hosts],
        )
        self._certs = self._folder / "certs"
        init = [binary("paramo"), "certs", "init", self._certs]
        subprocess.run(init, check=True, stdout=subprocess.DEVNULL)
        self._workers = {x: self._start_worker(x) for x in worker_hosts}

    def measure(self, shape: str, system: str) -> Figures:
        """Runs one trial, and returns its figures per step."""
        with contextlib.ExitStack() as stack:
            folder = stack.enter_context(
                tempfile.TemporaryDirectory(dir=self._folder)
            )
            self._network.rtt = 0
            servers, address = [], f"file://{folder}/rendezvous"
            if system != "torchrec":
                servers = self._start_cluster(
                    Path(folder), stack, tls=system.endswith(TLS)
                )
                address = f"{COORDINATOR}:{PORT}"
            self._network.rtt = self._args.rtt / 1000
            self._send_trial(shape, system, address)
            begin, end = self._sample(servers), self._sample(servers)
            self._await_workers()
        return {x: (end[x] - begin[x]) / self._args.steps for x in begin}

    def _start_worker(self, host: str) -> subprocess.Popen:
        return self._network.hosts[host].start(
            sys.executable,
            Path(__file__).with_name("network_worker.py"),
            variables={
                "GLOO_SOCKET_IFNAME": "eth0",
                "OMP_NUM_THREADS": "1",
                "PYTHONWARNINGS": "ignore",
            },
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def _start_cluster(
        self, folder: Path, stack: contextlib.ExitStack, tls: bool
    ) -> list[subprocess.Popen]:
        """Returns the servers."""

        def serve(host: str, role: str, *flags: str) -> subprocess.Popen:
            process, _ = self._network.hosts[host].serve(
                role,
                f"--listen={host}:{PORT}",
                "--log-level=error",
                *([f"--tls-dir={self._certs}/node"] if tls else []),
                *flags,
                name=folder / host.replace(".", "-"),
                stdout=subprocess.DEVNULL,
            )
            stack.callback(process.wait)
            stack.callback(process.kill)
            return process

        count = len(self._server_hosts)
        sizes = f"--servers={count}", f"--replicas={min(count, 2)}"
        # The hosts share their cores, so a slow server has not failed. The
        # heartbeats keep their default interval, because they cost CPU time.
        times = "--failure-timeout=60s", "--heartbeat-interval=50ms"
        serve(COORDINATOR, "coordinator", *sizes, *times)
        return [
            serve(host, "server", f"--coordinator={COORDINATOR}:{PORT}")
            for host in self._server_hosts
        ]

    def _send_trial(self, shape: str, system: str, address: str) -> None:
        args, usual = self._args, SHAPES[shape]
        for rank, (host, worker) in enumerate(self._workers.items()):
            trial = Trial(
                shape=shape,
                system=system.removesuffix(TLS),
                batch=args.batch or usual.batch,
                steps=args.steps,
                device_ms=vars(args).get("device_ms", usual.device_ms),
                workers=args.workers,
                rank=rank,
                host=host,
                address=address,
                tls_dir=f"{self._certs}/trainer" if TLS in system else None,
            )
            line = json.dumps(dataclasses.asdict(trial))
            print(line, file=worker.stdin, flush=True)

    def _await_workers(self) -> float:
        """Returns when the last worker printed its next line, in seconds."""
        lines = [x.stdout.readline() for x in self._workers.values()]
        if not all(lines):
            sys.exit("a worker failed")
        return max(map(float, lines))

    def _sample(self, servers: list[subprocess.Popen]) -> Figures:
        seconds = self._await_workers()
        sent, received = self._network.sent, self._network.received
        of_workers = (sent[x] + received[x] for x in self._workers)
        return {
            "step_ms": 1000 * seconds,
            "worker_cpu_ms": cpu_ms(list(self._workers.values())),
            "server_cpu_ms": cpu_ms(servers),
            "worker_mb": statistics.mean(of_workers) / 1e6,
            "network_mb": sum(sent.values()) / 1e6,
        }


def compare(
    testbed: Testbed, shape: str, systems: list[str], rounds: int
) -> dict[str, Figures]:
    """Returns each system's medians, with its speed relative to TorchRec's."""
    trials: dict[str, list[Figures]] = {system: [] for system in systems}
    for _ in range(rounds):
        for system in systems:
            figures = testbed.measure(shape, system)
            trials[system].append(figures)
            if "torchrec" in systems:
                baseline = trials["torchrec"][-1]["step_ms"]
                figures["speed"] = baseline / figures["step_ms"]
    return {
        system: {
            key: round(statistics.median(x[key] for x in figures), 2)
            for key in figures[0]
        }
        for system, figures in trials.items()
    }


def print_table(results: dict[str, dict[str, Figures]]) -> None:
    """Prints each step's milliseconds and, in brackets, its speed."""
    systems = list(next(iter(results.values())))
    print("| Shape |", " | ".join(f"`{x}`" for x in systems), "|")
    print("|---" * (len(systems) + 1) + "|")
    for shape, medians in results.items():
        cells = (
            f"{x['step_ms']:.0f}"
            + (f" ({x['speed']:.2f})" if name != "torchrec" else "")
            for name, x in medians.items()
        )
        print(f"| `{shape}` |", " | ".join(cells), "|")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("shapes", nargs="*", help=", ".join(SHAPES))
    parser.add_argument(
        "--systems",
        nargs="+",
        default=COLUMNS,
        choices=["torchrec", *(x + y for x in SYSTEMS for y in ("", TLS))],
        metavar="SYSTEM",
        help=f"torchrec, {', '.join(SYSTEMS)}; append {TLS} for TLS",
    )
    parser.add_argument("--tls", action="store_true", help="for all of Paramo")
    parser.add_argument("--rtt", type=float, default=1, help="in milliseconds")
    parser.add_argument(
        "--device-ms",
        type=float,
        default=argparse.SUPPRESS,
        help="the sleep per step; with 0 the CPU runs an MLP",
    )
    parser.add_argument("--workers", type=int, default=1)
    parser.add_argument(
        "--servers", type=int, default=2, help="several keep two replicas"
    )
    parser.add_argument("--batch", type=int, help="examples per worker")
    parser.add_argument("--steps", type=int, default=25)
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    if unknown := set(args.shapes) - set(SHAPES):
        parser.error(f"unknown shapes: {', '.join(unknown)}")
    if os.geteuid() != 0:
        parser.error("creating network namespaces needs root")
    return args


def main() -> None:
    args = parse_arguments()
    ours = [x for x in args.systems if x != "torchrec"]
    if args.tls:
        ours = [x.removesuffix(TLS) + TLS for x in ours]
    baseline = ["torchrec"] if "torchrec" in args.systems else []
    systems = list(dict.fromkeys(baseline + ours))
    results = {}
    with contextlib.ExitStack() as stack:
        testbed = Testbed(args, stack)
        for shape in args.shapes or SHAPES:
            results[shape] = compare(testbed, shape, systems, args.rounds)
            for system, medians in results[shape].items():
                line = {"shape": shape, "system": system, **medians}
                print(json.dumps(line), flush=True)
    if baseline:
        print_table(results)


if __name__ == "__main__":
    main()
