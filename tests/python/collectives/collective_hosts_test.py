"""The addresses that the members of a group choose on several hosts."""

import contextlib
import json
import shutil
import subprocess

import numpy as np
import pytest
from support.private_network import Network
from support.processes import finish
from transport.network_test import BY_IP, start_coordinator, start_python

import paramo
from paramo.local import binary

MEMBER = """
import json, sys, numpy, paramo
options = json.loads(sys.argv[2])
with paramo.connect(sys.argv[1]) as cluster:
    with cluster.group(size=2, min_size=2, lease=60, **options) as group:
        print(group.all_reduce(numpy.ones(1))[0], flush=True)
        sys.stdin.read()
"""
PEER = """
import json, sys, numpy, paramo
model = numpy.full(1, float(sys.argv[1]), "f4")
with paramo.Gossip("g", model, 2, **json.loads(sys.argv[2])) as peer:
    peer.mix()
    print(peer.address, model[0])
"""
SEVERAL = "198.51.100.2", "192.0.2.2", "203.0.113.2"


@pytest.fixture
def start(network, processes):
    """Starts a program that ends with the test."""

    def run(host, program, argument, **options):
        pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE}
        arguments = argument, json.dumps(options)
        process = start_python(network, host, program, *arguments, **pipes)
        processes.enter_context(process)
        processes.callback(process.kill)
        return process

    return run


def listening(host):
    """Returns the IP addresses of the host's listening sockets."""
    lines = host.run("ss", "-Hltn").stdout.splitlines()
    return {line.split()[3].rpartition(":")[0] for line in lines}


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    if subprocess.call(["unshare", "--net", "--mount", "true"]) != 0:
        pytest.skip("creating network namespaces needs root")
    if not shutil.which("dnsmasq"):
        pytest.skip("dnsmasq is not installed")
    with contextlib.ExitStack() as stack:
        yield Network(tmp_path_factory.mktemp("network"), stack)


@pytest.fixture(scope="module")
def hosts(network):
    """The first has the cluster, and both have several addresses."""
    first = network.add_host("198.51.100.1", "192.0.2.1")
    start_coordinator(first)
    first.serve("server", "--coordinator", BY_IP, "--listen", "192.0.2.1:0")
    return first, network.add_host(*SEVERAL)


def test_members_listen_on_the_route_to_the_cluster(hosts, start, name):
    members = [
        start(host, MEMBER, address, name=name, insecure_listen=True)
        for host, address in zip(hosts, ["localhost:7700", BY_IP], strict=True)
    ]
    assert [x.stdout.readline() for x in members] == ["2.0\n"] * 2
    assert listening(hosts[1]) == {"192.0.2.2"}
    for member in members:  # the next test must not see their sockets
        finish(member)


def test_without_consent_members_stay_on_loopback(hosts, start, name):
    members = [start(hosts[1], MEMBER, BY_IP, name=name) for _ in range(2)]
    assert [x.stdout.readline() for x in members] == ["2.0\n"] * 2
    assert listening(hosts[1]) == {"127.0.0.1"}
    for member in members:
        finish(member)


def test_without_consent_a_member_elsewhere_is_told_what_to_pass(
    hosts, start, name
):
    members = [
        start(host, MEMBER, BY_IP, name=name, rank=rank)
        for rank, host in enumerate(hosts)
    ]
    error = finish(members[1], status=1)[1]
    assert "tls_dir=" in error and "insecure_listen=True" in error
    assert "--" not in error


def test_a_gossip_peer_listens_on_the_route_to_its_seeds(
    hosts, start, tmp_path
):
    certs, seed = tmp_path / "certs", "192.0.2.1:7000"
    subprocess.run([binary("paramo"), "certs", "init", certs], check=True)
    tls = {"tls_dir": f"{certs}/trainer"}
    start(hosts[0], PEER, "0", listen=seed, **tls)
    peer = start(hosts[1], PEER, "4", seeds=seed, **tls)
    address, value = finish(peer)[0].split()
    assert address.startswith("192.0.2.2:") and value == "2.0"


@pytest.mark.parametrize(
    "options, advice",
    [
        ({"listen": "0.0.0.0:0"}, "tls_dir=.* insecure_listen=True"),
        ({"advertise": "0.0.0.0:1"}, "advertise=0.0.0.0:1"),
        ({"advertise": "nonsense"}, "advertise="),
    ],
)
def test_errors_name_the_arguments_of_python(cluster, options, advice):
    for make in (
        lambda: cluster.group("g", 1, **options),
        lambda: paramo.Gossip("g", [np.zeros(1)], 1, **options),
    ):
        with pytest.raises(paramo.ParamoError, match=advice) as raised:
            make()
        assert "--" not in str(raised.value)
