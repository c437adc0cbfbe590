"""Advertised addresses and name resolution, across several hosts."""

import contextlib
import json
import shutil
import subprocess

import pytest
from support.forked_python import FORKED_PYTHON
from support.private_network import Network
from support.processes import finish, freeze, frozen
from support.waiting import wait_until

from paramo.local import binary

BY_IP = "192.0.2.1:7700"
BY_NAME = "coordinator.test:7700"

# Moves into the namespaces of the host whose process id is the last argument.
ENTER = """
import ctypes, sys
for kind in "net", "mnt":
    with open(f"/proc/{sys.argv[-1]}/ns/{kind}") as namespace:
        if ctypes.CDLL(None).setns(namespace.fileno(), 0) != 0:
            sys.exit(f"cannot enter the {kind} namespace")
"""

# For each line of input: creates that table, pushes, and prints the row.
CLIENT = """
import sys, numpy, paramo
with paramo.connect(sys.argv[1], timeout=30, deadline=3) as cluster:
    for name in sys.stdin:
        try:
            table = cluster.table(name.strip(), dim=1, rule=paramo.SGD(lr=1))
            table.push([7], numpy.ones((1, 1), numpy.float32))
            print(table.pull([7])[0, 0], flush=True)
        except (paramo.Unavailable, paramo.DeadlineExceeded) as error:
            print(repr(str(error)), flush=True)
"""


@pytest.fixture
def network(tmp_path):
    if subprocess.call(["unshare", "--net", "--mount", "true"]) != 0:
        pytest.skip("creating network namespaces needs root")
    if not shutil.which("dnsmasq"):
        pytest.skip("dnsmasq is not installed")
    with contextlib.ExitStack() as exit_stack:
        yield Network(tmp_path, exit_stack)


def start_coordinator(host):
    return host.serve("coordinator", "--listen", "0.0.0.0:7700",
                      "--servers", "1", "--shards", "2")[0]


def start_python(network, host, script, *arguments, **options):
    return network.start(
        [*FORKED_PYTHON, "-c", ENTER + script, *arguments, host.pid],
        text=True, stdout=subprocess.PIPE, **options)


class Client:
    def __init__(self, network, host, address):
        self._tables = 0
        self._process = start_python(network, host, CLIENT, address,
                                     stdin=subprocess.PIPE)

    def trains(self):
        self._tables += 1
        print(f"t{self._tables}", file=self._process.stdin, flush=True)
        result = self._process.stdout.readline()
        print("client:", result)
        return result == "-1.0\n"


@pytest.mark.parametrize("listen, addresses", [
    ("0.0.0.0:0", ["198.51.100.2"]),
    ("[::]:0", ["198.51.100.2"]),
    ("0.0.0.0:0", ["192.0.2.2", "198.51.100.2", "203.0.113.2"]),
])
def test_wildcard_advertises_the_address_facing_the_coordinator(
        network, listen, addresses):
    first = network.add_host("198.51.100.1")
    start_coordinator(first)
    _, ready = network.add_host(*addresses).serve(
        "server", "--coordinator", "198.51.100.1:7700", "--listen", listen,
        "--metrics-listen", listen)
    assert ready["address"].startswith("198.51.100.2:")
    assert ready["metrics"].startswith("198.51.100.2:")
    wait_until(Client(network, first, "198.51.100.1:7700").trains)


def test_wildcard_beside_the_coordinator_is_reachable_from_other_hosts(network):
    host = network.add_host("192.0.2.1")
    start_coordinator(host)
    host.serve("server", "--coordinator", "localhost:7700",
               "--listen", "0.0.0.0:0")
    wait_until(Client(network, network.add_host("192.0.2.3"), BY_IP).trains)


def test_ambiguous_wildcard_is_refused(network, tmp_path):
    done = network.add_host("192.0.2.1", "198.51.100.1").run(
        binary("paramo-server"), "--coordinator", "127.0.0.1:7700", "--listen",
        "0.0.0.0:0", "--insecure-listen", "--data-dir", tmp_path / "server")
    assert done.returncode == 1
    assert "192.0.2.1, 198.51.100.1" in done.stdout
    assert "--advertise" in done.stdout


def test_ipv6_addresses_keep_their_brackets(network):
    host = network.add_host()
    host.serve("coordinator", "--listen", "[::1]:7700", "--servers", "1")
    _, ready = host.serve("server", "--coordinator", "[::1]:7700",
                          "--listen", "[::1]:0", "--metrics-listen", "[::1]:0")
    assert ready["address"].startswith("[::1]:")
    assert ready["metrics"].startswith("[::1]:")
    wait_until(Client(network, host, "[::1]:7700").trains)


def test_doctor_finds_a_server_that_listens_only_on_loopback(network):
    first = network.add_host("192.0.2.1")
    start_coordinator(first)
    network.add_host("192.0.2.2").serve("server", "--coordinator", BY_IP)
    done = first.run(binary("paramo"), "doctor", "--address", BY_IP,
                     "--output", "json")
    servers, = (row for row in json.loads(done.stdout)
                if row["check"] == "servers")
    assert done.returncode == 1
    assert servers["verdict"] == "BAD" and "--advertise" in servers["advice"]


@pytest.mark.parametrize("old_host", ["refuses", "vanishes"])
def test_servers_and_clients_follow_a_coordinator_to_a_new_ip(network,
                                                              old_host):
    old, other, new = (network.add_host(f"192.0.2.{i}") for i in (1, 2, 3))
    network.publish("192.0.2.1 coordinator.test")
    coordinator = start_coordinator(old)
    other.serve("server", "--coordinator", BY_NAME, "--listen", "192.0.2.2:0")
    client = Client(network, other, BY_NAME)
    wait_until(client.trains)

    if old_host == "vanishes":
        old.ip("link set eth0 down")
    coordinator.kill()
    coordinator.wait()
    network.publish("")
    assert not client.trains()
    start_coordinator(new)
    network.publish("192.0.2.3 coordinator.test")
    # Each failed attempt takes the client's deadline of 3 s. On its own, gRPC
    # would need about ten of them.
    assert any(client.trains() for _ in range(5))


def test_a_known_address_is_kept_while_dns_is_down(network):
    host = network.add_host("192.0.2.1")
    network.publish("192.0.2.1 coordinator.test")
    coordinator = start_coordinator(host)
    host.serve("server", "--coordinator", BY_NAME)
    client = Client(network, host, BY_NAME)
    wait_until(client.trains)

    freeze(network.dns.pid)
    with frozen(coordinator.pid):
        assert not client.trains()
    wait_until(client.trains)


def test_names_in_the_hosts_file_work_while_dns_is_down(network):
    (network.folder / "hosts").write_text(
        "192.0.2.1 coordinator.test\n192.0.2.2 server.test\n")
    freeze(network.dns.pid)
    first = network.add_host("192.0.2.1")
    start_coordinator(first)
    network.add_host("192.0.2.2").serve(
        "server", "--coordinator", BY_NAME, "--listen", "server.test:0")
    wait_until(Client(network, first, BY_NAME).trains)


@pytest.mark.parametrize("dns_is_down, cause", [
    (False, "DNS resolution failed"), (True, "host name was not resolved")])
def test_an_unresolvable_name_is_reported_with_its_cause(network, dns_is_down,
                                                         cause):
    if dns_is_down:
        freeze(network.dns.pid)
    host = network.add_host("192.0.2.1")
    cli = binary("paramo")
    for command in (
            [cli, "status", "--timeout=1s", f"--address={BY_NAME}"],
            [cli, "job", "list", "--timeout=1s", f"--address={BY_NAME}"],
            [cli, "status", "--timeout=2s", f"--address=a.test:1,{BY_NAME}"],
            [cli, "doctor", "--timeout=1s", f"--etcd={BY_NAME}"]):
        done = host.run(*command)
        assert done.returncode == 1, command
        assert BY_NAME in done.stdout and cause in done.stdout, command
    script = f"import paramo; paramo.connect('{BY_NAME}', timeout=1)"
    _, error = finish(
        start_python(network, host, script, stderr=subprocess.PIPE), 1)
    assert BY_NAME in error and cause in error
