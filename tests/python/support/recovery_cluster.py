"""A cluster whose coordinator store can be backed up, restored and lost."""

import json
import shutil
import socket
import subprocess

import numpy as np
from support.processes import spawn
from support.storage_cluster import FAILOVER, StorageCluster
from support.waiting import wait_until

import paramo
from paramo.local import binary

KEYS = np.arange(64, dtype=np.uint64)  # enough to reach every shard
ONES = np.ones((len(KEYS), 2), dtype=np.float32)


class RecoveryCluster(StorageCluster):
    def __init__(self, root, *, servers=2, store="embedded"):
        super().__init__(root, servers=servers, failure_timeout=FAILOVER)
        self.etcd = _free_addresses() if store == "etcd" else None
        self.store = self.root / ("etcd" if self.etcd else "coordinator")

    def create(self, *flags):
        self.start_coordinator(*self.shape_flags, *flags)
        for name in self.servers:  # in turn, so that names match server ids
            self.start_server(name)

    def start_coordinator(self, *flags, name="coordinator"):
        if self.etcd:
            self._start_etcd()
            flags = (*flags, f"--store=etcd://{self.etcd[0]}")
        super().start_coordinator(*flags, name=name)

    def kill_coordinator(self):
        self.kill("coordinator", *(["etcd"] if self.etcd else []))

    def back_up(self):
        self.kill_coordinator()
        shutil.copytree(self.store, self.root / "backup")
        self.start_coordinator()

    def replace_store(self, *, from_backup):
        shutil.rmtree(self.store)
        if from_backup:
            shutil.copytree(self.root / "backup", self.store)

    def wait_for_log(self, name, text):
        wait_until(lambda: text in self.output(name))

    def recover(self, *flags):
        return self.cli("cluster", "recover", "--timeout=30s", *flags)

    def run(self, *args):
        """Runs a command that may fail."""
        return subprocess.run(
            [binary("paramo"), *args, f"--address={self.address}",
             "--output=json"], capture_output=True, text=True, check=False)

    def refused(self, *args):
        """Runs a command that must fail; returns its report and its error."""
        done = self.run(*args)
        assert done.returncode == 1, done
        return json.loads(done.stdout or "null"), done.stderr

    def push(self, name, **options):
        """Pushes to every key of a table, from a new session."""
        with paramo.connect(self.address, timeout=30) as client:
            open_table(client, name, **options).push(KEYS, ONES)

    def counts(self):
        """Returns, for each table, the numbers of pushes that its rows have."""
        with paramo.connect(self.address, timeout=30) as client:
            names = [table["name"] for table in client.tables()]
            return {name: set((-client.table(name).pull(KEYS)).flat)
                    for name in names}

    def _start_etcd(self):
        if "etcd" in self.processes:
            return
        client, peer = (f"http://{address}" for address in self.etcd)
        self.processes["etcd"] = spawn(
            ["etcd", f"--data-dir={self.store}",
             f"--listen-client-urls={client}",
             f"--advertise-client-urls={client}",
             f"--listen-peer-urls={peer}",
             f"--initial-advertise-peer-urls={peer}",
             f"--initial-cluster=default={peer}"], log=self.root / "etcd.out")


def open_table(client, name, **options):
    return client.table(name, dim=2, rule=paramo.SGD(lr=1), **options)


def _free_addresses():
    with socket.socket() as first, socket.socket() as second:
        for one in (first, second):
            one.bind(("127.0.0.1", 0))
        return [f"127.0.0.1:{one.getsockname()[1]}" for one in (first, second)]
