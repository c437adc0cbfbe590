"""The RPC server of `paramo serve`, as gRPC's own clients see it."""

import contextlib
import os
import re
import shutil
import signal
import socket
import ssl
import struct

import grpc
import numpy as np
import pytest
from google.protobuf import descriptor_pb2, empty_pb2, unknown_fields
from support.local_cluster import PatientCluster
from support.processes import frozen
from support.serving import page, plain_channel, release, repeating, serve
from support.tls import call, channel, cli, messages, probe, sign
from support.versions import describe
from support.waiting import TIMEOUT, wait_until

import paramo

ROWS = np.random.default_rng(0).random((1000, 32), np.float32)
LOOKUP = "paramo.v1.Serving/Lookup"
REFLECTION = "grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    store = tmp_path_factory.mktemp("store")
    with paramo.connect(PatientCluster(shards=2)) as cluster:
        cluster.table("m.rows", 32).assign(range(len(ROWS)), ROWS)
        describe(cluster, "m", "m.rows")
        release(cluster, "m", store)
    return store


@contextlib.contextmanager
def connected(store, *flags, **options):
    with (
        serve("m", store, *flags, **options) as (local, _),
        plain_channel(local.addresses[0]) as link,
    ):
        yield local, link


@pytest.fixture(scope="module")
def link(store):
    with connected(store) as (_, link):
        yield link


@pytest.fixture
def secured(store, tmp_path):
    certs = tmp_path / "certs"
    cli("certs", "init", certs)
    with serve("m", store, f"--tls-dir={certs}/node") as (local, _):
        yield local.addresses[0], certs


def encode_lookup(keys):
    tables = [{"name": "m.rows", "keys": keys}]
    request = messages()["paramo.v1.LookupRequest"](tables=tables)
    return request.SerializeToString()


def start_lookup(link, keys, **options):
    return link.unary_unary(f"/{LOOKUP}").future(
        encode_lookup(keys), timeout=TIMEOUT, **options
    )


def check_lookups(link, sizes):
    """Sends all lookups before it reads a reply."""
    batches = [(np.arange(n) + i) % len(ROWS) for i, n in enumerate(sizes)]
    futures = [start_lookup(link, keys.tolist()) for keys in batches]
    for keys, future in zip(batches, futures, strict=True):
        reply = messages()["paramo.v1.LookupReply"].FromString(future.result())
        assert reply.tables[0].values == ROWS[keys].tobytes()


def dial(address):
    host, port = address.split(":")
    return socket.create_connection((host, int(port)), TIMEOUT)


def field(message, *numbers):
    """Follows field numbers through nested messages."""
    for number in numbers:
        parsed = empty_pb2.Empty.FromString(message)
        fields = unknown_fields.UnknownFieldSet(parsed)
        message = next(x.data for x in fields if x.field_number == number)
    return message


@pytest.mark.parametrize("shards", [1, 2])
def test_a_burst_of_all_sizes_gets_its_own_rows(store, shards):
    with connected(store, shards=shards) as (_, link):
        check_lookups(link, [30_000, 0, 2000] * 2 + [1, 127, 128] * 200)


def test_lookups_between_refused_ones_get_their_own_rows(store):
    def count_refusals_after_a_burst():
        hurried, patient = [], []
        with frozen(local.pids[0]):
            for key in range(len(ROWS)):
                hurried.append(lookup.future(encode_lookup([0]), timeout=0.002))
                patient.append(start_lookup(link, [key] * 50))
        for row, future in zip(ROWS, patient, strict=True):
            assert row.tobytes() * 50 in future.result()
        text = page(local.metrics_addresses[0], "/metrics")[1]
        return float(re.search(r'"Lookup",outcome="overloaded"} (.+)', text)[1])

    with connected(store) as (local, link):
        lookup = link.unary_unary(f"/{LOOKUP}")
        check_lookups(link, [1000] * 50)
        wait_until(lambda: count_refusals_after_a_burst() > len(ROWS))


def test_thousands_of_cancelled_calls_keep_the_connection(link):
    watch = link.unary_stream("/grpc.health.v1.Health/Watch")
    states = []
    check_lookups(link, [1])
    link.subscribe(states.append)
    for _ in range(2000):
        replies = watch(b"", timeout=TIMEOUT)
        assert next(replies) == b"\x08\x01"
        replies.cancel()
    link.unsubscribe(states.append)
    assert states == [grpc.ChannelConnectivity.READY]


def test_bad_calls_name_their_cause_and_spare_the_connection(link):
    send = link.stream_unary(f"/{LOOKUP}").future
    gzip = start_lookup(link, [0] * 999, compression=grpc.Compression.Gzip)
    for future, code, cause in [
        (send(iter([])), "INVALID_ARGUMENT", "without a request"),
        (send(iter([b"\x0a\xff"])), "INVALID_ARGUMENT", "LookupRequest"),
        (send(iter([bytes(5 << 20)])), "RESOURCE_EXHAUSTED", "the limit is"),
        (gzip, "UNIMPLEMENTED", "compressed"),
    ]:
        assert future.exception(TIMEOUT).code().name == code
        assert cause in future.details()
    assert probe(link, "paramo.v1.Data/Push")[0] == "UNIMPLEMENTED"
    with pytest.raises(grpc.RpcError) as error:
        call(link, "Serving/Lookup", tables=[{"name": "100%41"}])
    assert "100%41" in error.value.details()
    check_lookups(link, [3])


def test_reflection_describes_the_service(link):
    questions = [b"\x3a\x00", b"\x22\x11paramo.v1.Serving", b"\x22\x01x"]
    questions.append(b"\x22\x1bgrpc.health.v1.Health.Check")
    ask = link.stream_stream(f"/{REFLECTION}")
    services, file, unknown, health = ask(iter(questions), timeout=TIMEOUT)
    assert field(services, 6, 1, 1) == b"paramo.v1.Serving"
    file = descriptor_pb2.FileDescriptorProto.FromString(field(file, 4, 1))
    assert "Lookup" in [method.name for method in file.service[0].method]
    assert b"NOT_SERVING" in field(health, 4, 1)
    assert field(unknown, 7, 1) == grpc.StatusCode.NOT_FOUND.value[0]


def test_another_protocol_is_disconnected(store):
    with connected(store) as (local, link), dial(local.addresses[0]) as other:
        other.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert len(other.makefile("rb").read()) < 100  # only the settings
        check_lookups(link, [3])


def test_a_client_that_does_not_read_is_limited_and_harms_no_other(store):
    def send_frame(kind, flags, stream, body=b""):
        head = struct.pack(">IBBI", len(body), kind, flags, stream)[1:]
        stalled.sendall(head + body)

    def send_lookup(timeout):
        stream, body = next(streams), encode_lookup(range(1000))
        path = b"\x04\x19/" + LOOKUP.encode()  # literal headers of HPACK
        send_frame(1, 4, stream, path + b"\x00\x0cgrpc-timeout\x02" + timeout)
        send_frame(0, 1, stream, struct.pack(">BI", 0, len(body)) + body)

    def count(labels):
        text = page(local.metrics_addresses[0], "/metrics")[1]
        return float(re.search(labels + r"} (\S+)", text)[1])

    streams = iter(range(1, 2**31, 2))
    with (
        connected(store, "--memory-limit=256MiB") as (local, link),
        dial(local.addresses[0]) as stalled,
    ):
        stalled.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        send_frame(4, 0, 0)
        for _ in range(400):
            send_lookup(b"1H")
        # 33 MiB hold 269 replies of 129 kB.
        wait_until(lambda: count('reason="unsent_bytes"') == 400 - 269)
        refusals = 'method="Lookup",outcome="overloaded"'
        assert count(refusals) == 0
        wait_until(lambda: send_lookup(b"1S") or count(refusals))
        check_lookups(link, [1000] * 4)


def test_calls_in_flight_survive_the_renewal_of_a_connection(store):
    states = []
    with connected(store, "--max-connection-age=100ms") as (_, link):
        link.subscribe(states.append)
        with repeating(*[lambda: check_lookups(link, [5000, 1, 1, 1])] * 2):
            wait_until(lambda: states.count(grpc.ChannelConnectivity.READY) > 4)
        link.unsubscribe(states.append)


def test_a_stopping_process_answers_or_is_unavailable(store):
    codes = set()

    def look_up():
        futures = [start_lookup(link, [1]) for _ in range(20)]
        codes.update(future.code().name for future in futures)

    with connected(store) as (local, link), repeating(look_up) as progress:
        progress()
        os.kill(local.pids[0], signal.SIGTERM)
        wait_until(lambda: "UNAVAILABLE" in codes)
    assert codes == {"OK", "UNAVAILABLE"}


def test_tls_checks_each_call_and_follows_a_revocation(secured):
    address, certs = secured
    with channel(address, certs / "reader") as link:
        check_lookups(link, [30_000, 1, 2000] * 3)
        assert probe(link, REFLECTION)[0] == "PERMISSION_DENIED"
        cli("certs", "revoke", certs / "reader", "--ca", certs / "ca")
        shutil.copy(certs / "ca/ca.crl", certs / "node")
        wait_until(lambda: probe(link, LOOKUP)[0] == "UNAUTHENTICATED")
    with channel(address, certs / "admin") as link:
        assert probe(link, REFLECTION)[0] == "OK"


@pytest.mark.parametrize("version", ["TLSv1_2", "TLSv1_3"])
def test_tls_requires_a_valid_certificate(secured, tmp_path, version):
    address, certs = secured

    def greet(folder):
        context = ssl.create_default_context(cafile=certs / "node/ca.crt")
        context.maximum_version = ssl.TLSVersion[version]
        context.set_alpn_protocols(["h2"])
        if folder:
            context.load_cert_chain(folder / "tls.crt", folder / "tls.key")
        with (
            contextlib.suppress(ssl.SSLError, ConnectionError),
            dial(address) as plain,
            context.wrap_socket(plain, server_hostname="paramo-node") as link,
        ):
            return link.recv(1) and link.selected_alpn_protocol()

    assert greet(certs / "reader") == "h2"
    assert not greet(None)
    assert not greet(sign(tmp_path, certs / "ca", "no role"))
    for fault in {"days": (-2, -1)}, {"self_signed": True}:
        assert not greet(sign(tmp_path, certs / "ca", "reader", **fault))
