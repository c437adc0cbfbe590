"""A serving process well below its capacity refuses no healthy client."""

import contextlib
import os
import random
import socket
import ssl
import struct
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import http2
from support.http2 import message
from support.processes import frozen
from support.served_rows import ROWS, count, encode_lookup, publish_rows
from support.serving import page, serve
from support.tls import cli, messages
from support.waiting import wait_until

SEED = int(os.environ.get("PARAMO_SEED", "1"))
RETRIEVE = "/paramo.v1.Serving/Retrieve"
EXPIRED, EXHAUSTED = 4, 8
SO_TIMESTAMPNS = 35
REFUSED_LOOKUPS = 'method="Lookup",outcome="overloaded"'


@pytest.fixture(scope="module")
def certs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("admission") / "certs"
    cli("certs", "init", folder)
    return folder


@pytest.fixture(scope="module")
def served(certs):
    """Yields the process, and a function that opens a TLS connection to it."""
    root, context = certs.parent, http2.tls_context(certs / "reader")

    def connect(handshake_seconds=0.0, window=True):
        link = context.wrap_socket(
            http2.dial(local.addresses[0]),
            server_hostname="paramo-node",
            do_handshake_on_connect=False,
        )
        link.setblocking(False)
        with contextlib.suppress(ssl.SSLWantReadError):
            link.do_handshake()  # sends the first flight
        time.sleep(handshake_seconds)  # a long round trip
        link.settimeout(http2.TIMEOUT)
        # The first calls share a packet with the end of the handshake.
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        link.do_handshake()
        return http2.Client(link, window)

    flags = f"--tls-dir={root}/certs/node", "--memory-limit=1GiB"
    with serve("m", publish_rows(root / "store"), *flags) as (local, _):
        yield local, connect


def uncork(client):
    client.link.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)


def encode_search(queries):
    request = messages()["paramo.v1.RetrieveRequest"](
        table="m.rows", k=5, dim=32, queries=ROWS[:queries].ravel()
    )
    return request.SerializeToString()


def draw_burst(chooser):
    """Returns calls that together need a small part of the least deadline."""
    calls = []
    for _ in range(chooser.choice([1, 5, 60])):
        timeout = chooser.choice(["500m", "2S", "1H", None])
        headers = {"grpc-timeout": timeout}
        if chooser.random() < 0.1:
            request = encode_search(chooser.choice([1, 1, 10, 100]))
            headers[":path"] = RETRIEVE
        else:
            keys = chooser.choices([1, 100, 1000, 8000], [20, 20, 4, 1])[0]
            request = encode_lookup(range(keys))
        calls.append((message(request), headers))
    return calls


def send_bursts(connect, chooser):
    """Returns the statuses of a client that reads its replies."""
    statuses = []
    for _ in range(4):
        bursts = [draw_burst(chooser) for _ in range(3)]
        with connect(chooser.choice([0, 0.15])) as client:
            for burst in bursts:
                streams = [client.start(*call) for call in burst]
                uncork(client)
                responses = map(client.finish, streams)
                statuses += [x.status for x in responses if x.reset is None]
                time.sleep(chooser.uniform(0, 0.05))  # keeps the load low
    return statuses


@pytest.mark.parametrize("seed", range(SEED, SEED + 3))
def test_only_slow_readers_are_refused(served, seed):
    local, connect = served
    chooser = random.Random(seed)

    def lag():
        for client in slow:
            request = message(encode_lookup(range(chooser.choice([1, 300]))))
            client.start(request, {"grpc-timeout": "1S"})
        assert page(local.metrics_addresses[0], "/healthz")[0] == 200

    with contextlib.ExitStack() as stack:
        slow = [stack.enter_context(connect(window=False)) for _ in range(2)]
        for client in slow:
            client.start(message(encode_lookup(range(1000))))
            uncork(client)
        before = count(local, REFUSED_LOOKUPS)
        wait_until(lambda: lag() or count(local, REFUSED_LOOKUPS) > before)
        pool = stack.enter_context(ThreadPoolExecutor(2))
        runs = [
            pool.submit(send_bursts, connect, random.Random(chooser.random()))
            for _ in range(2)
        ]
        wait_until(lambda: lag() or all(x.done() for x in runs), period=0.02)
        statuses = [status for run in runs for status in run.result()]
        # A stall of the machine can make a call late, but never refused.
        assert {x for x in statuses if x[0] != EXPIRED} == {(0, "")}
        last = slow[0].start(
            message(encode_lookup([1])), {"grpc-timeout": "1S"}
        )
        code, cause = slow[0].finish(last).status
        assert code == EXHAUSTED
        assert cause.startswith("overloaded: earlier replies on this conn")


def arrival_time(link):
    """Waits for unread bytes, and returns when the kernel received them."""
    with socket.socket(fileno=os.dup(link.fileno())) as raw:
        raw.settimeout(http2.TIMEOUT)
        stamps = raw.recvmsg(1, 64, socket.MSG_PEEK)[1]
    return struct.unpack("qq", stamps[0][2]) if stamps else None


def test_a_lookup_does_not_wait_for_a_burst_of_handshakes(served, certs):
    local, connect = served
    hello = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context = http2.tls_context(certs / "reader")
        context.wrap_bio(ssl.MemoryBIO(), hello, False, "a").do_handshake()
    hello, request = hello.read(), message(encode_lookup([1]))
    with contextlib.ExitStack() as stack:
        links = [
            stack.enter_context(http2.dial(local.addresses[0]))
            for _ in range(8 * os.cpu_count())  # at least 8 for each loop
        ]
        client = stack.enter_context(connect())
        for link in (client.link, *links):
            link.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
        uncork(client)
        client.finish(client.start(request))

        def has_timestamps():  # the kernel turns them on in the background
            stream, stamp = client.start(request), arrival_time(client.link)
            return client.finish(stream) and stamp

        wait_until(has_timestamps)
        with frozen(local.pids[0]):
            for link in links:
                link.sendall(hello)
            stream = client.start(request)
        answered_at = arrival_time(client.link)
        assert sum(arrival_time(x) > answered_at for x in links) >= 6
        assert client.finish(stream).status == (0, "")
