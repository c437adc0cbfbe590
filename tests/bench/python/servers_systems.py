"""How servers_bench.py starts and drives each system."""

import abc
import dataclasses
import itertools
import json
import os
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
from servers_data import BATCH, Dataset
from servers_deepfm import DIM, HIDDEN, LR
from servers_processes import TimedProcesses, cpu_seconds

import paramo

NODE = Path(__file__).absolute().with_name("servers_node.py")
# A server flushes the rows that have been dirty for 10 seconds.
FLUSH_SECONDS = 15
# A peer imports only from its own environment. That was installed without
# bytecode, which its first start writes.
PEER_VARIABLES = {"PYTHONPATH": "", "PYTHONDONTWRITEBYTECODE": ""}

# The network is private, so all ports below the ephemeral range are free.
_ports = itertools.count(7000)


def peer_python(name: str) -> Path:
    """Returns the interpreter that deploy/dev/install_peers has installed."""
    cache = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(cache, "paramo", "peers", name, "bin", "python")


def _new_address() -> str:
    return f"127.0.0.1:{next(_ports)}"


class System(TimedProcesses, abc.ABC):
    """Empty servers and one worker, for the length of a `with` block.

    By default, each phase calls a method of the `Trainer` in servers_node.py.
    """

    def __init__(self, data: Dataset) -> None:
        super().__init__()
        self.data = data

    def __enter__(self) -> "System":
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    @abc.abstractmethod
    def start(self) -> None:
        """Returns when the system is ready for `prepare` or `load`."""

    def prepare(self) -> None:
        self._call("prepare")

    def train(self) -> None:
        self._call("train")

    def finish_writing(self) -> float:
        """Returns the CPU seconds that the servers spend after the loop."""
        return 0.0

    def save(self, folder: Path) -> None:
        self._call("save", str(folder))

    def load(self, folder: Path) -> None:
        self._call("load", str(folder))

    def score(self) -> np.ndarray:
        """Returns the scores of the test rows."""
        path = self.folder / "scores.npy"
        self._call("score", str(path))
        return np.load(path)

    def start_trainer(self, node: list, **variables: str) -> None:
        command = [*node, "work", self.data.folder]
        self._trainer = self.spawn(command, self.worker_pids, **variables)
        self.await_output("finished starting")

    def _call(self, method: str, *arguments: str) -> None:
        line = json.dumps([method, *arguments])
        print(line, file=self._trainer.stdin, flush=True)
        self.await_output(f"finished {method}")


class TensorFlow(System):
    def start(self) -> None:
        node = [peer_python("tensorflow"), NODE, "tensorflow"]
        sides = {"ps": self.server_pids, "worker": self.worker_pids}
        cluster = {task: [_new_address()] for task in sides}
        variables = PEER_VARIABLES | {
            "TF_CONFIG": json.dumps({"cluster": cluster, "rpc_layer": "grpc"}),
            "GRPC_FAIL_FAST": "use_caller",
        }
        for task, side in sides.items():
            self.spawn([*node, "serve", task], side, **variables)
        self.start_trainer(node, **variables)


class Paddle(System):
    def start(self) -> None:
        self.data.paddle_file()  # Writing it is not part of a phase.
        node = [peer_python("paddle"), NODE, "paddle"]
        server = _new_address()
        host, port = server.split(":")
        variables = PEER_VARIABLES | {
            "PADDLE_PSERVERS_IP_PORT_LIST": server,
            "PADDLE_TRAINER_ENDPOINTS": _new_address(),
            "PADDLE_TRAINERS_NUM": "1",
            "PADDLE_TRAINER_ID": "0",
            "POD_IP": host,
            "PADDLE_PORT": port,
        }
        serving = variables | {"TRAINING_ROLE": "PSERVER"}
        self.spawn([*node, "serve"], self.server_pids, **serving)
        self.start_trainer(node, TRAINING_ROLE="TRAINER", **variables)


class ModelAlone(System):
    """Has no rows, so it can neither score nor save."""

    def start(self) -> None:
        self.start_trainer([sys.executable, NODE, "model"])


@dataclasses.dataclass
class Build:
    programs: Path

    @property
    def python(self) -> Path:
        """The folder of the build's Python package."""
        return self.programs.parent / "python"


class Paramo(System):
    """A cluster with one server for each replica."""

    def __init__(self, data: Dataset, build: Build, replicas: int) -> None:
        super().__init__(data)
        self.build = build
        self.cluster = paramo.LocalCluster(
            servers=replicas, replicas=replicas, shards=64
        )

    def start(self) -> None:
        os.environ["PARAMO_BIN"] = str(self.build.programs)
        self.enter_context(self.cluster)
        self.server_pids += [x["pid"] for x in self.cluster.processes]

    def finish_writing(self) -> float:
        before = cpu_seconds(self.server_pids)
        time.sleep(FLUSH_SECONDS)
        return cpu_seconds(self.server_pids) - before

    def save(self, folder: Path) -> None:
        self._run_snapshot("create", f"--to={folder}")

    def load(self, folder: Path) -> None:
        self._run_snapshot("restore", f"--from={folder}")

    def command(self, program: str, *arguments: str) -> list:
        address = f"--address={self.cluster.address}"
        return [self.build.programs / program, *arguments, address]

    def _run_snapshot(self, verb: str, store: str) -> None:
        command = self.command("paramo", "snapshot", verb, "trained", store)
        self.await_exit(self.spawn(command, self.worker_pids))


class ParamoTorch(Paramo):
    def start(self) -> None:
        super().start()
        self.start_trainer(
            [sys.executable, NODE, "torch"],
            PYTHONPATH=str(self.build.python),
            PARAMO_ADDRESS=self.cluster.address,
        )


class ParamoWorker(Paramo):
    """The worker does not pause, so its log marks the ends of the phases."""

    def start(self) -> None:
        job = {
            "version": 3,  # which a build of the last release requires
            "job": "clicks",
            "workers": 1,
            "epochs": 1,
            "sync": "async",
            "data": {
                "format": "criteo",
                "file": str(self.data.criteo_file("train")),
                "test_file": str(self.data.criteo_file("sample")),
                "global_batch": BATCH,
            },
            "model": {"kind": "deepfm", "dim": DIM, "hidden": HIDDEN},
            "optimizer": {"rule": "adagrad", "lr": LR},
        }
        (self.folder / "job.yaml").write_text(json.dumps(job))
        super().start()

    def prepare(self) -> None:
        command = self.command("paramo-worker", "--job=job.yaml", "--threads=1")
        self._worker = self.spawn(command, self.worker_pids)
        self.await_output("joined job")

    def train(self) -> None:
        self.await_output("held_out_auc")

    def finish_writing(self) -> float:
        seconds = super().finish_writing()
        self.await_exit(self._worker)
        return seconds

    def score(self) -> np.ndarray:
        flags = f"--predict={self.data.criteo_file('test')}", "--model=clicks"
        command = self.command("paramo-worker", *flags, "--log-level=error")
        return np.loadtxt(subprocess.check_output(command).splitlines())
