"""A cluster, an S3 store and a serving process, and what they have used."""

import collections
import contextlib
import os
import re
import socket
from pathlib import Path

import pytest
from support.relay import Relay
from support.s3_server import ACCESS_KEY, SECRET_KEY, Minio
from support.serving import page
from support.storage_cluster import StorageCluster

import paramo

STORE = "s3://ageing/versions"
# Their number depends on how long a day takes.
_PERIODIC = re.compile('method="(Heartbeat|WorkerHeartbeat|RenewSession)"')


class CountingRelay(Relay):
    """Counts the bytes in both directions, and the HTTP/1.1 requests."""

    def __init__(self, target):
        self.bytes = self.requests = 0
        super().__init__(target)

    def _pump(self, source, sink):
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 18):
                with self._changed:
                    self.bytes += len(data)
                    self.requests += data.count(b" HTTP/1.1\r\n")
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class AgedCluster(contextlib.ExitStack):
    """This process and the cluster reach the store through relays of their own.
    Clients reach the coordinator through a third one, at `address`. They do so
    only while traffic is counted, because relays take processor time."""

    def __init__(self, folder):
        super().__init__()
        self._folder, self.serving = folder, None

    def start(self):
        self._minio = Minio(self._folder)
        self._minio.start()
        self.callback(self._minio.kill)
        self._minio.request("PUT", "/ageing")
        self._patch = self.enter_context(pytest.MonkeyPatch.context())
        for name in list(os.environ):
            if name.startswith("AWS_") or name.lower().endswith("_proxy"):
                self._patch.delenv(name)
        self._patch.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
        self._patch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
        self._stores = {
            user: self.enter_context(CountingRelay(self._minio.address))
            for user in ("cluster", "client")
        }
        self.nodes = self.enter_context(
            StorageCluster(
                self._folder / "nodes",
                servers=2,
                shards=2,
                flags=["--memory-limit=512MiB"],
                coordinator_flags=["--session-lease=10s"],
            )
        )
        # A busy machine must not make a worker seem dead.
        self.enter_context(self.nodes.faults.hold("coordinator.lease.expiry"))
        self._start_nodes()
        self._control = self.enter_context(CountingRelay(self.nodes.address))
        self.count_traffic(False)
        return self

    def count_traffic(self, is_on):
        self.address = self._control.address if is_on else self.nodes.address
        self._use_store(self._stores["client"] if is_on else self._minio)

    def restart(self, name):
        self.nodes.kill(name)
        self._start_nodes()

    def serve(self, model):
        flags = ["--poll-interval=5s", "--memory-limit=512MiB", "--grace=2s"]
        with self._store_at(self._minio):
            self.serving = self.enter_context(
                paramo.LocalReplicas(model, STORE, flags=flags)
            )

    def traffic(self):
        """Returns counters of requests and bytes."""
        counts = collections.Counter()
        for user, relay in self._stores.items():
            counts[f"store requests of the {user}"] = relay.requests
            counts[f"store bytes of the {user}"] = relay.bytes
        counts["coordinator bytes"] = self._control.bytes
        for name in self.nodes.processes:
            for series, value in self._series(name).items():
                if series.startswith("paramo_coordinator_calls_total"):
                    is_periodic = _PERIODIC.search(series)
                    counts["coordinator requests"] += (
                        0 if is_periodic else value
                    )
                elif series.startswith("paramo_requests_total"):
                    counts["server requests"] += value
                elif re.match("paramo_(received|sent)_bytes_total", series):
                    counts["server bytes"] += value
        return counts

    def holdings(self):
        """Returns what each process holds now."""
        pids = {name: x.pid for name, x in self.nodes.processes.items()}
        pids |= {"serving": self.serving.pids[0], "trainer": os.getpid()}
        figures = {}
        for name, pid in pids.items():
            status = Path(f"/proc/{pid}/status").read_text()
            memory = re.search(r"RssAnon:\s*(\d+)", status)[1]
            figures[f"{name}: anonymous MB"] = int(memory) / 1000
            figures[f"{name}: threads"] = len(os.listdir(f"/proc/{pid}/task"))
            figures[f"{name}: descriptors"] = len(os.listdir(f"/proc/{pid}/fd"))
            if name != "trainer":
                series = self._series(name)
                figures[f"{name}: series"] = len(series)
            if name.startswith("server"):
                figures[f"{name}: session bytes"] = series[
                    "paramo_session_bytes"
                ]
        return figures

    def _series(self, name):
        if name == "serving":
            text = page(self.serving.metrics_addresses[0], "/metrics")[1]
        else:
            text = self.nodes._metrics(name)
        lines = (x.rsplit(" ", 1) for x in text.splitlines() if x[:1] != "#")
        return {series: float(value) for series, value in lines}

    def _start_nodes(self):
        with self._store_at(self._stores["cluster"]):
            self.nodes.start()
        self.nodes.settle()

    def _use_store(self, server):
        self._patch.setenv("AWS_ENDPOINT_URL", f"http://{server.address}")

    @contextlib.contextmanager
    def _store_at(self, server):
        """For the processes that the block starts."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("AWS_ENDPOINT_URL", f"http://{server.address}")
            yield
