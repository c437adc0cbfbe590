"""Health names the server, link or disk that slows training down."""

import contextlib
import json
import socket
import subprocess
import threading
import time
from pathlib import Path

import numpy as np
from dashboard_support import request
from support.storage_cluster import StorageCluster, found_by_check
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

KEYS, ONES = np.arange(64), np.ones((64, 4), np.float32)


class SlowRelay:
    """Stands for a server, and delays connections that have sent `marker`."""

    def __init__(self, marker):
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self._marker = marker
        threading.Thread(target=self._accept, daemon=True).start()

    def start_server(self, nodes, name):
        """The server takes the same port on another loopback address."""
        nodes.start_server(
            name,
            f"--advertise=127.0.0.1:{self.port}",
            listen=f"127.0.0.2:{self.port}",
        )

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                near = self.listener.accept()[0]
                threading.Thread(
                    target=self._serve, args=[near], daemon=True
                ).start()

    def _serve(self, near):
        target = "127.0.0.2", self.port
        with near, contextlib.suppress(OSError):
            with socket.create_connection(target) as far:
                for end in near, far:
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                back = threading.Thread(target=self._pump, args=[far, near])
                back.start()
                self._pump(near, far, self._marker)
                back.join()

    def _pump(self, source, sink, marker=None):
        is_slow = False
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 20):
                is_slow |= marker is not None and marker in data
                time.sleep(0.15 * is_slow)
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


def test_a_slow_server_link_and_disk_are_named(tmp_path, monkeypatch):
    library = tmp_path / "slow_sync.so"
    source = Path(__file__).with_name("slow_sync_preload.cc")
    subprocess.check_call(["c++", "-shared", "-fPIC", "-o", library, source])
    monkeypatch.setenv("PARAMO_SHM", "off")
    monkeypatch.setenv("PARAMO_STALL_TIMEOUT", "60s")
    everything, replication = SlowRelay(b""), SlowRelay(b"Data/Replicate")
    with (
        everything.listener,
        replication.listener,
        StorageCluster(tmp_path, servers=3, shards=8) as nodes,
    ):
        nodes.start_coordinator(
            *nodes.shape_flags, "--replicas=2", "--dashboard-listen=127.0.0.1:0"
        )
        dashboard = nodes.address_of("coordinator", "dashboard")
        everything.start_server(nodes, "server-1")
        replication.start_server(nodes, "server-2")
        with monkeypatch.context() as patch:
            patch.setenv("LD_PRELOAD", str(library))
            nodes.start_server("server-3")

        def names_all(rows):
            found = found_by_check(rows)
            return (
                "server 1 (" in found.get("server speed", "")
                and "to server 2 (" in found.get("link speed", "")
                and "server 3 (" in found.get("disk speed", "")
            )

        def page():
            return json.loads(request(f"http://{dashboard}/api/health")[1])

        def is_named_by(report):
            table.push(KEYS, ONES)
            return names_all(report()["problems"])

        def doctor_names_the_server():
            doctor = subprocess.run(
                [binary("paramo"), "doctor", "--output=json"]
                + [f"--address=127.0.0.1:{replication.port}"],
                capture_output=True,
                check=False,
            )
            found = found_by_check(json.loads(doctor.stdout))
            slow = found.get("server speed", "")
            return "server 1 (" in slow and slow.endswith("from this client")

        # Each report measures again, and a busy machine may blur one of them.
        with paramo.connect(nodes.address, timeout=TIMEOUT) as cluster:
            table = cluster.table("t", dim=4, durability="synced")
            wait_until(lambda: is_named_by(page))
            wait_until(lambda: is_named_by(lambda: nodes.cli("status")))
        # Without a coordinator, the command still has its own measurements.
        wait_until(doctor_names_the_server)
