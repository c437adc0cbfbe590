"""The RPC server of `paramo serve`, as gRPC's own clients see it."""

import contextlib
import os
import shutil
import signal
import ssl

import grpc
import numpy as np
import pytest
from google.protobuf import descriptor_pb2, empty_pb2, unknown_fields
from support import http2
from support.http2 import dial
from support.processes import frozen
from support.served_rows import ROWS, count, encode_lookup, publish_rows
from support.serving import page, plain_channel, repeating, serve
from support.tls import call, channel, cli, messages, probe, sign
from support.waiting import TIMEOUT, wait_until

LOOKUP = "paramo.v1.Serving/Lookup"
REFLECTIONS = [
    f"grpc.reflection.{version}.ServerReflection/ServerReflectionInfo"
    for version in ("v1", "v1alpha")
]
REFUSED_LOOKUPS = 'method="Lookup",outcome="overloaded"'


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    return publish_rows(tmp_path_factory.mktemp("store"))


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
        return count(local, REFUSED_LOOKUPS)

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
    deflate = start_lookup(
        link, [0] * 999, compression=grpc.Compression.Deflate
    )
    large = [(f"key{i}", "x" * 9000) for i in range(9)]
    for future, code, cause in [
        (send(iter([])), "INVALID_ARGUMENT", "without a request"),
        (send(iter([b"\x0a\xff"])), "INVALID_ARGUMENT", "LookupRequest"),
        (send(iter([bytes(5 << 20)])), "RESOURCE_EXHAUSTED", "the limit is"),
        (deflate, "UNIMPLEMENTED", "must use gzip"),
        (
            start_lookup(link, [0], metadata=large),
            "RESOURCE_EXHAUSTED",
            "metadata",
        ),
    ]:
        assert future.exception(TIMEOUT).code().name == code
        assert cause in future.details()
    assert probe(link, "paramo.v1.Data/Push")[0] == "UNIMPLEMENTED"
    with pytest.raises(grpc.RpcError) as error:
        call(link, "Serving/Lookup", tables=[{"name": "100%41"}])
    assert "100%41" in error.value.details()
    check_lookups(link, [3])


def test_gzip_requests_are_answered(link):
    for size in 3, 10, 1000:
        future = start_lookup(
            link, range(size), compression=grpc.Compression.Gzip
        )
        assert ROWS[:size].tobytes() in future.result()


def test_health_knows_the_name_of_the_service(link):
    check = link.unary_unary("/grpc.health.v1.Health/Check")
    watch = link.unary_stream("/grpc.health.v1.Health/Watch")
    for request in b"", b"\x0a\x11paramo.v1.Serving":
        assert check(request, TIMEOUT) == b"\x08\x01"
        replies = watch(request, TIMEOUT)
        assert next(replies) == b"\x08\x01"
        replies.cancel()
    other = check.future(b"\x0a\x01x", TIMEOUT)
    assert other.code() == grpc.StatusCode.NOT_FOUND


def test_only_dim_reveals_a_query_of_another_width(link):
    search = {"table": "m.rows", "queries": [1.0] * 64, "k": 1}
    assert call(link, "Serving/Retrieve", **search).counts == [1, 1]
    with pytest.raises(grpc.RpcError, match="have 64 columns"):
        call(link, "Serving/Retrieve", dim=64, **search)


@pytest.mark.parametrize("reflection", REFLECTIONS)
def test_reflection_describes_the_service(link, reflection):
    questions = [b"\x3a\x00", b"\x22\x11paramo.v1.Serving", b"\x22\x01x"]
    questions.append(b"\x22\x1bgrpc.health.v1.Health.Check")
    ask = link.stream_stream(f"/{reflection}")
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
    def send_lookup(timeout):
        request = http2.message(encode_lookup(range(1000)))
        stalled.start(request, {"grpc-timeout": timeout})

    with (
        connected(store, "--memory-limit=256MiB") as (local, link),
        http2.Client(dial(local.addresses[0]), window=False) as stalled,
    ):
        for _ in range(400):
            send_lookup("1H")
        # Half of 33 MiB holds 135 replies of 129 kB.
        wait_until(lambda: count(local, 'reason="unsent_bytes"') == 400 - 135)
        assert count(local, REFUSED_LOOKUPS) == 0
        wait_until(lambda: send_lookup("1S") or count(local, REFUSED_LOOKUPS))
        assert page(local.metrics_addresses[0], "/healthz")[0] == 200
        check_lookups(link, [10_000] * 8)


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
        for reflection in REFLECTIONS:
            assert probe(link, reflection)[0] == "PERMISSION_DENIED"
        cli("certs", "revoke", certs / "reader", "--ca", certs / "ca")
        shutil.copy(certs / "ca/ca.crl", certs / "node")
        wait_until(lambda: probe(link, LOOKUP)[0] == "UNAUTHENTICATED")
    with channel(address, certs / "admin") as link:
        for reflection in REFLECTIONS:
            assert probe(link, reflection)[0] == "OK"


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
