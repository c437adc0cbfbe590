"""The procedures of docs/operate/operations.md, on processes under load."""

import contextlib
import http.client
import shutil
import signal
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from support.processes import frozen, spawn
from support.storage_cluster import CLI_PERIOD, StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

SHARDS = 8


def probe(address, path):
    """Returns the HTTP status, or None if nothing responds."""
    connection = http.client.HTTPConnection(address, timeout=TIMEOUT)
    with contextlib.closing(connection), contextlib.suppress(ConnectionError):
        connection.request("GET", path)
        return connection.getresponse().status
    return None


class Pods(StorageCluster):
    """Servers that keep their names but not their addresses."""

    def create(self, zones, *flags, failure_timeout="20s"):
        self.zones = {f"pod-{i}": zone for i, zone in enumerate(zones)}
        self.coordinator_flags = [
            f"--servers={len(zones)}", f"--shards={SHARDS}",
            f"--failure-timeout={failure_timeout}", *flags,
            "--heartbeat-interval=100ms", "--restart-grace=10m",
            "--crash-grace=0s"]
        self.start_coordinator()
        for name in self.zones:
            self.start_pod(name)
        for name in ["coordinator", *self.zones]:
            self.await_ready(name)

    def start_pod(self, name):
        (self.root / f"{name}.addresses").unlink(missing_ok=True)
        self.start_server(
            name, f"--name={name}", f"--zone={self.zones[name]}",
            "--handover-timeout=10m", "--flush-log-bytes=8MiB",
            "--log-segment-bytes=16MiB")

    def probe(self, name, path):
        return probe(self.address_of(name, "metrics"), path)

    def await_ready(self, name):
        wait_until(lambda: self.probe(name, "/readyz") == 200, 0.05)

    def column(self, name):
        return [server[name] for server in self.cli("server", "list")]

    def await_replicas(self, counts):
        wait_until(lambda: self.column("replicas") == counts, CLI_PERIOD)


@pytest.fixture
def pods(tmp_path):
    with Pods(tmp_path) as cluster:
        yield cluster


@contextlib.contextmanager
def load(cluster, rows=256, threads=1, pause=0.04, name="load"):
    """Pushes and pulls. No request may fail, and each push must count once."""
    keys, gradient = np.arange(rows), -np.ones((rows, 64), np.float32)
    done = threading.Event()

    def run():
        pushes = 0
        while not done.wait(pause):
            table.push(keys, gradient)
            pushes += 1
            assert table.pull(keys[:32]).min() >= pushes
        return pushes

    with (paramo.connect(cluster.address, timeout=TIMEOUT) as client,
          ThreadPoolExecutor(threads) as pool):
        table = client.table(name, dim=64, rule=paramo.SGD(lr=1))
        table.push(keys, gradient)
        runs = [pool.submit(run) for _ in range(threads)]
        try:
            yield
        finally:
            done.set()
        pushes = 1 + sum(one.result() for one in runs)
        assert (table.pull(keys) == pushes).all()


def full_load(cluster):
    return load(cluster, rows=4096, threads=4, pause=0, name="full")


@pytest.mark.parametrize("replicas, restarts", [
    (2, 2), (3, 1), pytest.param(2, 3, marks=pytest.mark.soak),
    pytest.param(3, 3, marks=pytest.mark.soak)])
def test_a_rolling_restart_under_full_load_fails_no_request(pods, replicas,
                                                            restarts):
    pods.create("abc", f"--replicas={replicas}", "--balance-after=0s")
    held = pods.column("replicas")
    with full_load(pods):
        for name in ["pod-2", "pod-1", "pod-0"][:restarts]:
            pods.terminate(name)
            assert "not handed over" not in pods.output(name)
            pods.start_pod(name)
            pods.await_ready(name)
            assert pods.column("replicas") == held
    assert "silent" not in pods.output("coordinator")


def test_a_server_serves_until_its_primaries_are_handed_over(pods):
    pods.create("abc")
    held = pods.column("replicas")
    with paramo.connect(pods.address, timeout=TIMEOUT) as client:
        table = client.table("t", dim=1, rule=paramo.SGD(lr=1))
        table.pull(np.arange(100))
        pods.kill("coordinator")
        pods.processes["pod-0"].terminate()
        wait_until(lambda: pods.probe("pod-0", "/readyz") == 503)
        assert pods.probe("pod-0", "/livez") == 200
        assert pods.probe("pod-1", "/readyz") == 200
        table.pull(np.arange(100))
        pods.start_coordinator()
        assert pods.processes.pop("pod-0").wait(TIMEOUT) == 0
        assert pods.column("shards")[0] == 0
        table.push(np.arange(100), np.ones((100, 1), np.float32))

    # The reservation outlives the coordinator, and a frozen primary keeps the
    # returning server unready.
    pods.kill("coordinator")
    pods.start_coordinator()
    with frozen(pods.processes["pod-1"].pid):
        pods.start_pod("pod-0")
        assert pods.probe("pod-0", "/readyz") == 503
        assert pods.probe("pod-0", "/healthz") == 200
    pods.await_ready("pod-0")
    assert pods.column("replicas") == held


@pytest.mark.parametrize("zones, end", [("abc", "terminate"), ("ab", "kill")])
def test_a_server_serves_on_while_another_is_away(pods, zones, end):
    pods.create(zones, failure_timeout="20s" if end == "terminate" else "3s")
    with load(pods):
        # A server that was slow to start may still be catching up.
        pods.settle()
        getattr(pods, end)("pod-0")
        wait_until(lambda: pods.column("status")[0] == "down", CLI_PERIOD)
        pods.processes["pod-1"].terminate()
        wait_until(lambda: "need this server" in pods.output("pod-1"))
        with paramo.connect(pods.address, timeout=TIMEOUT) as client:
            table = client.table("t", dim=1, rule=paramo.SGD(lr=1))
            table.push(np.arange(100), np.ones((100, 1), np.float32))
        assert pods.processes["pod-1"].poll() is None
        pods.start_pod("pod-0")
        assert pods.processes.pop("pod-1").wait(TIMEOUT) == 0
        assert "not handed over" not in pods.output("pod-1")

    # SIGINT ends the wait.
    pods.processes["pod-0"].terminate()
    wait_until(lambda: "need this server" in pods.output("pod-0"))
    pods.processes["pod-0"].send_signal(signal.SIGINT)
    assert pods.processes.pop("pod-0").wait(TIMEOUT) == 0


def test_only_an_unplanned_loss_of_most_servers_is_an_error(pods):
    pods.create("a")
    pods.processes["pod-0"].send_signal(signal.SIGINT)
    assert pods.processes.pop("pod-0").wait(TIMEOUT) == 0
    wait_until(lambda: "servers were stopped" in pods.output("coordinator"))
    assert "its name is pod-0" in pods.output("coordinator")
    assert "look dead" not in pods.output("coordinator")
    pods.start_pod("pod-0")
    pods.await_ready("pod-0")
    pods.processes["pod-0"].kill()
    pods.processes.pop("pod-0").wait()
    wait_until(lambda: "look dead" in pods.output("coordinator"))


def test_two_servers_with_one_name_are_reported(pods):
    pods.create("a")
    pods.start_server("twin", "--name=pod-0")
    assert "are both up with --name pod-0" in pods.output("coordinator")
    assert pods.probe("twin", "/readyz") == 503
    assert "several have the --name: pod-0" in subprocess.check_output(
        [binary("paramo"), "status", f"--address={pods.address}"], text=True)


def test_scaling_out_and_in_keeps_replicas_in_separate_zones(pods):
    pods.create("aa", "--balance-after=10ms")
    with load(pods):
        pods.zones["pod-2"] = "b"
        pods.start_pod("pod-2")
        pods.await_replicas([4, 4, 8])
        pods.cli("server", "drain", "pod-2")
        pods.terminate("pod-2")
        assert pods.column("replicas") == [8, 8, 0]
        pods.start_pod("pod-2")
        pods.await_ready("pod-2")
        pods.cli("server", "undrain", "pod-2")
        pods.await_replicas([4, 4, 8])
    assert pods.column("zone") == ["a", "a", "b"]


def test_empty_servers_replace_lost_disks_under_full_load(pods):
    def replace(name, end):
        end(name)
        shutil.rmtree(pods.root / name)
        pods.start_pod(name)
        pods.await_ready(name)
        assert pods.column("replicas")[-1] == SHARDS

    pods.create("ab", failure_timeout="3s")
    with load(pods, rows=1024):
        with full_load(pods):
            replace("pod-0", pods.kill)
        # After three losses, most servers that ever registered are gone.
        replace("pod-1", pods.terminate)
        replace("pod-0", pods.terminate)
    assert pods.column("drained") == [True, True, True, False, False]
    pods.await_replicas([0, 0, 0, 8, 8])


def test_a_replaced_server_returns_when_its_disk_is_found(pods):
    pods.create("ab")
    for aside, back in [("old", None), ("new", "old")]:
        pods.terminate("pod-0")
        (pods.root / "pod-0").rename(pods.root / aside)
        if back:
            (pods.root / back).rename(pods.root / "pod-0")
        pods.start_pod("pod-0")
        pods.await_ready("pod-0")
    assert pods.column("drained") == [False, False, True]


def test_shared_memory_survives_a_group_writable_volume(pods):
    pods.create("a")
    pods.terminate("pod-0")
    (pods.root / "pod-0/shm").mkdir(exist_ok=True)
    for path in [pods.root / "pod-0", *(pods.root / "pod-0").rglob("*")]:
        path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))
    pods.start_pod("pod-0")
    with load(pods, rows=4096):
        wait_until(lambda: pods.metric(
            "pod-0", 'paramo_shm_bytes_total{direction="received"}') > 0)
    assert "no shared memory" not in pods.output("pod-0")


def test_probes_need_neither_a_certificate_nor_a_coordinator(pods):
    subprocess.run([binary("paramo"), "certs", "init", pods.root / "tls"],
                   check=True, stdout=subprocess.DEVNULL)
    tls = f"--tls-dir={pods.root}/tls/node"
    pods.coordinator_flags = [tls]
    pods.start_coordinator()
    paths = ["/startupz", "/livez", "/readyz"]
    assert [pods.probe("coordinator", path) for path in paths] == [200] * 3
    pods.kill("coordinator")
    with socket.create_server((pods.address.split(":")[0], 0)) as free:
        page = "{}:{}".format(*free.getsockname())
    pods.processes["server"] = spawn([
        binary("paramo-server"), f"--coordinator={pods.address}", tls,
        f"--data-dir={pods.root}/server", f"--metrics-listen={page}"])
    wait_until(lambda: probe(page, "/startupz") == 200)
    assert [probe(page, path) for path in paths] == [200, 200, 503]
    pods.start_coordinator()
    wait_until(lambda: probe(page, "/readyz") == 200)


@pytest.mark.parametrize("flag", [
    "--failure-timeout=1ms", "--heartbeat-interval=667ms",
    "--stall-timeout=299ms"])
def test_unusable_timeouts_are_refused(flag):
    done = subprocess.run([binary("paramo-coordinator"), flag], text=True,
                          capture_output=True, check=False)
    assert done.returncode == 2
    assert flag.split("=")[0] in done.stderr


def test_a_rebuild_limit_holds_back_a_move_but_no_push(pods):
    def limit(*value):
        return pods.cli("cluster", "rebuild-limit", *value)["bytes_per_second"]

    def replicas(role):
        return " ".join(x[role] for x in pods.cli("shard", "list")).split()

    def pushed_rows():
        return pods.metric("pod-1", "paramo_push_rows_total")

    pods.create("aa")
    assert limit() == 0
    assert limit("1KB") == 1000
    pods.kill("coordinator")
    pods.start_coordinator()
    assert limit() == 1000
    with pytest.raises(subprocess.CalledProcessError):
        limit("50")
    # Each shard has 130 kB, which takes minutes at this limit.
    with load(pods, rows=4096, pause=0.05):
        pods.zones["pod-2"] = "a"
        pods.start_pod("pod-2")
        pods.cli("server", "drain", "pod-0", "--within=0s")
        wait_until(lambda: "3" in replicas("learners"), CLI_PERIOD)
        before = pushed_rows()
        wait_until(lambda: pushed_rows() > before + 30 * 4096, CLI_PERIOD)
        assert "3" not in replicas("in_sync")
        assert limit("none") == 0
        pods.cli("server", "drain", "pod-0")
        assert pods.column("replicas") == [0, 8, 8]
