"""Without TLS, other users of the machine have no access."""

import contextlib
import ctypes
import errno
import http.client
import json
import os
import platform
import pwd
import socket
import stat
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from support.storage_cluster import StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

pytestmark = pytest.mark.skipif(
    os.geteuid() != 0, reason="only root can be two users"
)
OTHER = pwd.getpwnam("nobody")
GROUP = f"--allow-group={OTHER.pw_gid}"
NETLINK_SOCK_DIAG = 4


@contextlib.contextmanager
def as_other_user():
    os.seteuid(OTHER.pw_uid)
    try:
        yield
    finally:
        os.seteuid(0)


def run_as_other_user(*words):
    """The descriptor lets that user run a program in a private folder."""
    with open(binary("paramo"), "rb") as program:
        return subprocess.run(
            [f"/proc/self/fd/{program.fileno()}", *words],
            pass_fds=[program.fileno()],
            user=OTHER.pw_uid,
            env={},
            cwd="/",
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
        )


def is_refused(address):
    """Every port explains a refusal over HTTP/1 too."""
    with contextlib.closing(
        http.client.HTTPConnection(address, timeout=TIMEOUT)
    ) as connection:
        with as_other_user():
            connection.connect()
        connection.request("GET", "/v2/health/live/which/is/long/enough")
        try:
            response = connection.getresponse()
        except (http.client.BadStatusLine, ConnectionResetError):
            return False  # gRPC has responded.
        return response.status == 403 and b"--allow-group" in response.read()


@contextlib.contextmanager
def dev_cluster(directory, *flags):
    command = [binary("paramo"), "dev", "--servers=1", "--shards=1"]
    command += ["--output=json", f"--dir={directory}", *flags]
    with subprocess.Popen(command, stdout=subprocess.PIPE, umask=0o22) as dev:
        try:
            up = json.loads(dev.stdout.readline())
            with paramo.connect(up["address"]) as cluster:
                cluster.table("users", dim=2).assign([1], [[1, 2]])
            yield [process["address"] for process in up["processes"]]
        finally:
            dev.terminate()


def test_a_cluster_is_private(tmp_path):
    with dev_cluster(tmp_path / "new") as (coordinator, server):
        done = run_as_other_user(
            "table", "drop", "users", "--yes", f"--address={coordinator}"
        )
        assert done.returncode == 1
        assert "serves only the local user root" in done.stderr
        assert "--allow-group" in done.stderr
        assert is_refused(server)
        with paramo.connect(coordinator) as cluster:
            assert cluster.table("users").pull([1]).tolist() == [[1, 2]]

    # The folders inside matter if the operator has made the data directory.
    folders = tmp_path.glob("new/**/")
    modes = {str(x): stat.S_IMODE(x.stat().st_mode) for x in folders}
    assert len(modes) > 4
    assert modes == dict.fromkeys(modes, 0o700)


@pytest.mark.parametrize("flag", [GROUP, "--insecure-listen"])
def test_a_flag_shares_a_cluster(tmp_path, flag):
    with dev_cluster(tmp_path, flag) as (coordinator, server):
        done = run_as_other_user("table", "list", f"--address={coordinator}")
        assert "users" in done.stdout, done.stderr
        assert not is_refused(server)


def test_servers_that_deny_a_user_are_not_called_unreachable(tmp_path):
    with StorageCluster(tmp_path, coordinator_flags=[GROUP]) as nodes:
        nodes.start()
        address = f"--address={nodes.address}"
        shown = run_as_other_user("status", address).stdout
        assert "PERMISSION_DENIED" in shown and "--allow-group" in shown
        assert "unreachable" not in shown and "does not answer" not in shown
        waited = run_as_other_user("wait", "cluster", address)
        assert waited.returncode == 1 and "--allow-group" in waited.stderr
        assert "audit: refused" in nodes.output("server-1")
        assert nodes.cli("status")["servers"][0]["host"]


@pytest.mark.parametrize("flags", [[], [GROUP]])
def test_a_serving_process_checks_both_ports(tmp_path, processes, flags):
    ports = []
    for _ in range(2):
        holder = processes.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        ports.append(holder.getsockname()[1])
    lookups, scores = (f"127.0.0.1:{port}" for port in ports)
    command = [binary("paramo-serve"), "--model=m", f"--store={tmp_path}"]
    processes.start(
        [*command, f"--listen={lookups}", f"--http-listen={scores}", *flags]
    )

    def listens(port):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    wait_until(lambda: all(map(listens, ports)))
    assert is_refused(lookups) == is_refused(scores) == (not flags)
    if not flags:
        done = run_as_other_user("wait", "version", "1", f"--serving={lookups}")
        assert done.returncode == 1 and "PERMISSION_DENIED" in done.stderr
        assert "does not answer" not in done.stderr


def test_gossip_peers_belong_to_one_user():
    model = [np.zeros(2, np.float32)]
    with as_other_user():
        seed = paramo.Gossip("g", model, 2)
    peer = paramo.Gossip("g", model, 2, seeds=seed.address)
    with (
        contextlib.closing(seed),
        contextlib.closing(peer),
        pytest.raises(paramo.PermissionDenied, match="insecure_listen=True"),
    ):
        peer.join()


def test_a_gossip_peer_sends_nothing_to_another_user():
    model = [np.zeros(2, np.float32)]
    with contextlib.closing(paramo.Gossip("g", model, 1)) as peer:
        peer.join()
        host, port = peer.address.split(":")
        with as_other_user():
            link = socket.create_connection((host, int(port)), TIMEOUT)
        with link:
            assert link.recv(1) == b""  # An admitted peer gets a greeting.


def deny_sock_diag():
    """Makes this thread and its children fail to open a sock_diag socket."""
    load, equals, result = 0x20, 0x15, 0x06
    socket_call = {"x86_64": 41, "aarch64": 198}[platform.machine()]
    program = [
        (load, 0, 0, 0),
        (equals, 0, 5, socket_call),
        (load, 0, 0, 16),  # the first argument
        (equals, 0, 3, socket.AF_NETLINK),
        (load, 0, 0, 32),  # the third argument
        (equals, 0, 1, NETLINK_SOCK_DIAG),
        (result, 0, 0, 0x00050000 | errno.EPROTONOSUPPORT),
        (result, 0, 0, 0x7FFF0000),  # allows the call
    ]
    code = ctypes.create_string_buffer(
        b"".join(struct.pack("HBBI", *line) for line in program)
    )
    seccomp = struct.pack("HP", len(program), ctypes.addressof(code))
    set_seccomp, filter_mode = 22, ctypes.c_ulong(2)
    assert ctypes.CDLL(None).prctl(set_seccomp, filter_mode, seccomp) == 0
    with pytest.raises(OSError, match="not supported"):
        socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, NETLINK_SOCK_DIAG)


@pytest.fixture
def without_sock_diag():
    """Yields a function that calls another as under gVisor."""
    with ThreadPoolExecutor(1) as thread:
        thread.submit(deny_sock_diag).result()
        yield lambda *call: thread.submit(*call).result()


def test_users_are_told_apart_without_sock_diag(
    without_sock_diag, tmp_path, processes
):
    without_sock_diag(test_a_cluster_is_private, tmp_path)
    without_sock_diag(test_a_flag_shares_a_cluster, tmp_path / "group", GROUP)
    without_sock_diag(
        test_a_serving_process_checks_both_ports, tmp_path, processes, []
    )
    without_sock_diag(test_gossip_peers_belong_to_one_user)
    without_sock_diag(test_a_gossip_peer_sends_nothing_to_another_user)


def test_a_kernel_that_names_no_user_needs_a_flag(without_sock_diag, tmp_path):
    hide = 'mount -t tmpfs none /proc/$$/net && exec "$0" "$@"'
    command = ["unshare", "--mount", "sh", "-c", hide]
    command += [binary("paramo-coordinator"), "--listen=127.0.0.1:0"]
    command += [f"--data-dir={tmp_path}/data", f"--ready-file={tmp_path}/ready"]

    def check():
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=TIMEOUT
        )
        assert done.returncode != 0
        assert "cannot name the user" in done.stderr
        assert "--insecure-listen" in done.stderr
        with subprocess.Popen([*command, "--insecure-listen"]) as coordinator:
            try:
                wait_until((tmp_path / "ready").exists)
            finally:
                coordinator.terminate()

    without_sock_diag(check)
