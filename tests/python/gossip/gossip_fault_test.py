"""Gossip under deaths, partitions and malformed messages."""

import contextlib
import functools
import json
import os
import random
import signal
import socket
import struct
import subprocess
from pathlib import Path

import numpy as np
import pytest
from gossip_support import Peers
from support.forked_python import FORKED_PYTHON
from support.processes import freeze, started
from support.waiting import wait_until
from transport.network_test import network as network
from transport.network_test import start_python

SEED = int(os.environ.get("PARAMO_SEED", 1))
HELLO, SHARE = 0, 5
PEER = Path(__file__).with_name("gossip_peer.py").read_text()
modes = pytest.mark.parametrize("asynchronous", [False, True])


@pytest.fixture
def stack():
    with Peers() as stack:
        yield stack


class Peer:
    def __init__(self, start, **options):
        """`start` takes a program's text, its argument and `stdin`."""
        self.process = start(PEER, json.dumps(options), stdin=subprocess.PIPE)
        self.address, pid = self.process.stdout.readline().split()
        self.pid = int(pid)

    def add(self, amount=0):
        print(amount, file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())


def consensus(peers):
    """Waits until the peers see only each other and agree; returns a state."""
    addresses = sorted(peer.address for peer in peers)

    def agreed():
        states = [peer.add() for peer in peers]
        return (
            all(state["peers"] == addresses for state in states)
            and np.ptp([state["value"] for state in states]) < 1e-4
            and states[0]
        )

    return wait_until(agreed)


@modes
def test_partition_is_reported_and_heals(network, capfd, asynchronous):
    hosts = [network.add_host(f"192.0.2.{i}") for i in (1, 2)]
    peers = [
        Peer(
            functools.partial(start_python, network, host),
            size=4,
            seeds="192.0.2.1:7000",
            listen=f"0.0.0.0:{port}",
            insecure_listen=True,
            asynchronous=asynchronous,
        )
        for host in hosts
        for port in (7000, 7001)
    ]
    consensus(peers)
    hosts[1].ip("link set eth0 down")
    assert consensus(peers[:2])["unreachable"] == [p.address for p in peers[2:]]
    assert consensus(peers[2:])["unreachable"] == [p.address for p in peers[:2]]
    peers[0].add(8)
    high = consensus(peers[:2])["value"]
    assert consensus(peers[2:])["value"] == 0
    hosts[1].ip("link set eth0 up")
    healed = consensus(peers)
    assert 0 < healed["value"] < high and healed["unreachable"] == []
    log = capfd.readouterr().err
    assert "partition: cannot reach peer 192.0.2.2:7001" in log
    assert "partition healed: peer 192.0.2.2:7001" in log


def test_peers_with_different_views_keep_mixing(network):
    hosts = [network.add_host(f"192.0.2.{i}") for i in (1, 2, 3)]
    hosts[1].ip("route add blackhole 192.0.2.3")
    peers = [
        Peer(
            functools.partial(start_python, network, host),
            size=3,
            seeds="192.0.2.1:7000",
            listen="0.0.0.0:7000",
            insecure_listen=True,
        )
        for host in hosts
    ]
    wait_until(lambda: [len(p.add()["peers"]) for p in peers] == [3, 2, 2])
    peers[1].add(8)
    wait_until(lambda: np.ptp([p.add()["value"] for p in peers]) < 1e-4)
    assert peers[2].add()["value"] > 0


def test_one_link_between_two_sides_carries_both_models(network):
    hosts = [network.add_host(f"192.0.2.{i + 1}") for i in range(4)]
    peers = [
        Peer(
            functools.partial(start_python, network, host),
            size=4,
            seeds="192.0.2.1:7000",
            listen="0.0.0.0:7000",
            insecure_listen=True,
        )
        for host in hosts
    ]

    def blackhole(verb, a, b):
        hosts[a].ip(f"route {verb} blackhole 192.0.2.{b + 1}")
        hosts[b].ip(f"route {verb} blackhole 192.0.2.{a + 1}")

    links = [(0, 2), (0, 3), (1, 2), (1, 3)]
    consensus(peers)
    for link in links:
        blackhole("add", *link)
    for link in links:
        low = consensus(peers[2:])["value"]
        consensus(peers[:2])
        peers[0].add(8)
        high = consensus(peers[:2])["value"]
        blackhole("del", *link)
        wait_until(lambda: np.ptp([p.add()["value"] for p in peers]) < 1e-4)
        assert low + 0.1 < peers[0].add()["value"] < high - 0.1
        blackhole("add", *link)


@modes
def test_survivors_agree_after_random_faults(stack, asynchronous):
    print(f"PARAMO_SEED={SEED}")
    choices = random.Random(SEED + asynchronous)
    topology = choices.choice(["ring", "exponential"])
    peers = []

    def start(*program, **options):
        options |= {"stdout": subprocess.PIPE, "text": True}
        command = [*FORKED_PYTHON, "-c", *program]
        return stack.enter_context(started(command, **options))

    for fault in choices.sample(["kill", "leave", "pause"], 3):
        while len(peers) < 4:
            peers.append(
                Peer(
                    start,
                    size=4,
                    topology=topology,
                    asynchronous=asynchronous,
                    seeds=[peer.address for peer in peers[-1:]],
                )
            )
        before = consensus(peers)["value"]
        victim = peers.pop(choices.randrange(4))
        choices.choice(peers).add(1)
        if fault == "leave":
            victim.process.stdin.close()
        elif fault == "kill":
            os.kill(victim.pid, signal.SIGKILL)
        else:
            freeze(victim.pid)
        reported = consensus(peers)["unreachable"]
        assert (victim.address in reported) == (fault != "leave")
        if fault == "pause":
            os.kill(victim.pid, signal.SIGCONT)
            peers.append(victim)
        gain = 3 if asynchronous else 1  # push-sum divides by a weight >= 1/3
        assert -1e-3 < consensus(peers)["value"] - before < gain + 1e-3


def header(kind, text_bytes=0, weight=1):
    return struct.pack("<IHBBQQdQ", text_bytes, 0x3147, kind, 1, 1, 1, weight,
                       0)


def test_malformed_messages_do_not_reach_the_model(stack):
    model = np.zeros((1, 2), "f4")
    # The peer dials the address in a greeting, so the test owns that port.
    own = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    [peer] = stack.form(model, asynchronous=True, clip=1, listen="127.0.0.2:0")

    def send(data, greet=True):
        link = stack.enter_context(
            socket.create_connection(peer.address.split(":"), timeout=60)
        )
        settings = link.recv(4096).split(b"\n")[-1]
        text = f"127.0.0.1:{own.getsockname()[1]}\n{peer.address}\n".encode()
        text += settings
        link.sendall(greet * (header(HELLO, len(text)) + text) + data)
        return link

    for data, greet in [
        (b"x" * 40, False),
        (header(SHARE), False),
        (header(HELLO, 2**32 - 1), False),
        (header(HELLO, 1) + b"\0", False),
        (header(99), True),
        (header(SHARE, weight=-1), True),
    ]:
        link = send(data, greet)
        with contextlib.suppress(ConnectionResetError):
            while link.recv(4096):  # until the peer closes the connection
                pass
    send(
        header(SHARE)
        + struct.pack("<2f", np.nan, 1)
        + header(SHARE, weight=1e300)
        + struct.pack("<2f", 3e38, 0)
    )
    wait_until(lambda: peer.mix() or peer.state.clipped)
    assert peer.state.rejected == 1
    assert 0 < model[0, 0] <= 1 and model[0, 1] == 0
