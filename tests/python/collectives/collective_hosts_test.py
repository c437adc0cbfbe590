"""The addresses that the members of a group choose on several hosts."""

import json
import subprocess
import sys

import numpy as np
import pytest
from support.processes import PIPED, finish
from transport.network_test import BY_IP, start_coordinator
from transport.network_test import network as network

import paramo
from paramo.local import binary

MEMBER = """
import json, sys, numpy, paramo
options = json.loads(sys.argv[2])
with paramo.connect(sys.argv[1]) as cluster:
    with cluster.group("g", 2, min_size=2, lease=60, **options) as group:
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


def start(host, program, argument, **options):
    command = sys.executable, "-c", program, argument, json.dumps(options)
    return host.start(*command, stdin=subprocess.PIPE, **PIPED)


def listening(host):
    """Returns the IP addresses of the host's listening sockets."""
    lines = host.run("ss", "-Hltn").stdout.splitlines()
    return {line.split()[3].rpartition(":")[0] for line in lines}


@pytest.fixture
def hosts(network):
    """The first has the cluster, and both have several addresses."""
    first = network.add_host("198.51.100.1", "192.0.2.1")
    start_coordinator(first)
    first.serve("server", "--coordinator", BY_IP, "--listen", "192.0.2.1:0")
    return first, network.add_host(*SEVERAL)


def test_members_listen_on_the_route_to_the_cluster(hosts):
    members = [
        start(host, MEMBER, address, insecure_listen=True)
        for host, address in zip(hosts, ["localhost:7700", BY_IP], strict=True)
    ]
    assert [x.stdout.readline() for x in members] == ["2.0\n"] * 2
    assert listening(hosts[1]) == {"192.0.2.2"}


def test_without_consent_members_stay_on_loopback(hosts):
    members = [start(hosts[1], MEMBER, BY_IP) for _ in range(2)]
    assert [x.stdout.readline() for x in members] == ["2.0\n"] * 2
    assert listening(hosts[1]) == {"127.0.0.1"}


def test_without_consent_a_member_elsewhere_is_told_what_to_pass(hosts):
    members = [start(x, MEMBER, BY_IP, rank=i) for i, x in enumerate(hosts)]
    error = finish(members[1], status=1)[1]
    assert "tls_dir=" in error and "insecure_listen=True" in error
    assert "--" not in error


def test_a_gossip_peer_listens_on_the_route_to_its_seeds(network, tmp_path):
    certs, seed = tmp_path / "certs", "192.0.2.1:7000"
    subprocess.run([binary("paramo"), "certs", "init", certs], check=True)
    tls = {"tls_dir": f"{certs}/trainer"}
    start(network.add_host("192.0.2.1"), PEER, "0", listen=seed, **tls)
    peer = start(network.add_host(*SEVERAL), PEER, "4", seeds=seed, **tls)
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
