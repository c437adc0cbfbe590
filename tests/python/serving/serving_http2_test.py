"""gRPC's protocol and the limits of a connection, frame by frame.

Each test runs with the system's nghttp2 and with the wheel's.
connection_test.cc has the limits that need a clock.
"""

import contextlib
import gzip
import struct
from pathlib import Path

import pytest
from support import http2
from support.http2 import frame, header_block, message
from support.served_rows import ROWS, encode_lookup, publish_rows, wheel_nghttp2
from support.serving import serve

WATCH = {":path": "/grpc.health.v1.Health/Watch"}
INVALID, EXPIRED, EXHAUSTED, UNIMPLEMENTED, INTERNAL = 3, 4, 8, 12, 13
OVERSIZED = struct.pack(">BI", 0, 5 << 20)
CANCEL = struct.pack(">I", http2.CANCEL)


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    return publish_rows(tmp_path_factory.mktemp("store"))


@pytest.fixture(scope="module", params=["system", "wheel"])
def address(store, request):
    with contextlib.ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            if request.param == "wheel":
                if not wheel_nghttp2().exists():
                    pytest.skip(f"deploy/test installs {wheel_nghttp2()}")
                patch.setenv("LD_LIBRARY_PATH", str(wheel_nghttp2()), ":")
            flags = "--max-connection-age=1h", "--memory-limit=256MiB"
            local, _ = stack.enter_context(serve("m", store, *flags))
        if request.param == "wheel":
            maps = Path(f"/proc/{local.pids[0]}/maps").read_text()
            assert str(wheel_nghttp2().resolve()) in maps
        yield local.addresses[0]


@pytest.fixture
def client(address):
    with http2.Client(http2.dial(address)) as client:
        client.read_until(lambda: client.settings)
        yield client


def check_lookup(client):
    response = client.finish(client.start(message(encode_lookup([7]))))
    assert response.status == (0, "")
    assert ROWS[7].tobytes() in response.data
    assert response.reset is None
    assert not client.goaways


def check_ended(client, address, *frames):
    """The frames end their own connection, and no other."""
    with http2.Client(http2.dial(address)) as other:
        with contextlib.suppress(ConnectionError):
            client.send(*frames)
        client.read_to_end()
        check_lookup(other)


@pytest.mark.parametrize(
    ("headers", "http_status", "code", "cause"),
    [
        ({":method": "GET", "content-type": None}, "415", INVALID, "content"),
        ({"content-type": "application/json"}, "415", INVALID, "content"),
        ({"content-type": "application/grpc-web"}, "415", INVALID, "content"),
        ({":method": "PUT"}, "405", INVALID, "must be POST"),
        ({":path": "/a.B/C"}, "200", UNIMPLEMENTED, "no such method"),
        ({"a": "x" * 40_000, "b": "x" * 40_000}, "200", EXHAUSTED, "metadata"),
    ],
)
def test_wrong_headers_fail_only_their_call(
    client, headers, http_status, code, cause
):
    response = client.finish(client.start(b"", headers, ends=False))
    assert response.headers[":status"] == http_status
    assert response.status[0] == code
    assert cause in response.status[1]
    check_lookup(client)
    assert response.reset == http2.NO_ERROR


@pytest.mark.parametrize(
    "headers",
    [
        {":scheme": None},
        {":path": ""},
        {"Upper": "x"},
        {"line": "a\r\nb"},
        {"connection": "close"},
        {"te": "gzip"},
        {":late": "x"},
        {"content-length": "1"},
    ],
)
def test_malformed_headers_are_not_served(client, headers):
    response = client.responses[client.start(message(b""), headers)]
    client.read_until(
        lambda: response.reset or response.headers or client.goaways
    )
    assert not response.headers
    # nghttp2 1.67 and 1.68 end the connection for some of these.
    code = client.goaways[0][0] if client.goaways else response.reset
    assert code == http2.PROTOCOL_ERROR


def test_the_announced_metadata_is_accepted(client):
    assert client.settings[6] == 64 << 10
    headers = {"content-type": "application/grpc+proto", "a": "x" * 65_000}
    request = message(encode_lookup([7]))
    assert client.finish(client.start(request, headers)).status == (0, "")


def test_gzip_is_inflated_up_to_the_size_of_a_request(client):
    def send(body, encoding="gzip"):
        headers = {"grpc-encoding": encoding}
        response = client.finish(client.start(message(body, True), headers))
        assert response.headers["grpc-accept-encoding"] == "identity,gzip"
        return response

    packed = gzip.compress(encode_lookup(range(500)))
    assert ROWS[:500].tobytes() in send(packed).data
    code, cause = send(gzip.compress(bytes(5 << 20))).status
    assert (code, "inflates" in cause) == (EXHAUSTED, True)
    assert send(packed[:-1]).status[0] == INTERNAL
    assert send(packed, None).status[0] == INTERNAL
    assert send(packed, "snappy").status[0] == UNIMPLEMENTED
    check_lookup(client)


def test_refused_uploads_are_reset_and_their_late_data_is_ignored(client):
    for _ in range(5):
        streams = [client.start(OVERSIZED, ends=False) for _ in range(20)]
        for stream in streams:
            response = client.responses[stream]
            client.read_until(lambda x=response: x.reset is not None)
            assert response.status[0] == EXHAUSTED
            assert response.reset == http2.NO_ERROR
            client.send(*[frame(http2.DATA, 0, stream, b"x")] * 200)
    check_lookup(client)


def test_calls_end_at_their_deadline(client):
    soon = {"grpc-timeout": "50m"}
    upload = client.responses[client.start(b"\0\0", soon, ends=False)]
    watch = client.responses[client.start(message(b""), WATCH | soon)]
    client.read_until(lambda: None not in (upload.reset, watch.reset))
    assert (upload.status[0], upload.reset) == (EXPIRED, http2.NO_ERROR)
    assert watch.reset == http2.CANCEL
    check_lookup(client)


def test_the_reset_of_an_unsent_call_is_ignored(client):
    client.send(frame(http2.RESET, 0, 99, CANCEL))
    check_lookup(client)


def test_the_rate_of_resets_is_limited(client):
    def cancel(count):
        for stream in [client.new_stream() for _ in range(count)]:
            yield frame(http2.HEADERS, http2.END_HEADERS, stream, block)
            yield frame(http2.RESET, 0, stream, CANCEL)

    block = header_block()
    client.send(*cancel(39_000))
    check_lookup(client)
    client.send(*cancel(100_000))
    client.read_to_end()
    assert client.goaways[0][0] != http2.NO_ERROR


def test_the_open_calls_are_limited(client, address):
    def open_calls(count):
        return [
            frame(http2.HEADERS, http2.END_HEADERS, client.new_stream(), block)
            for _ in range(count)
        ]

    block = header_block()
    opening = open_calls(client.settings[3] - 1)
    client.send(*opening)
    check_lookup(client)
    # All connections share the memory for calls beyond their first 4,096.
    with http2.Client(http2.dial(address)) as other:
        other.send(*opening)
        refused = other.finish(2 * len(opening) - 1)
        assert refused.status == (EXHAUSTED, "too many calls are open at once")
    client.send(*open_calls(2))
    client.read_to_end()
    assert client.goaways[0][0] == http2.PROTOCOL_ERROR


def test_pings_are_limited(client):
    client.send(*[frame(http2.PING, 0, 0, bytes(8))] * 3)
    client.read_until(lambda: client.pongs == 3)
    check_lookup(client)
    client.send(*[frame(http2.PING, 0, 0, bytes(8))] * 4)
    client.read_to_end()
    assert client.goaways == [(http2.ENHANCE_YOUR_CALM, "too_many_pings")]


def test_continuations_are_limited(client, address):
    more = [frame(http2.CONTINUATION, 0, 1)] * 20
    check_ended(client, address, frame(http2.HEADERS, 0, 1), *more)


def test_unconfirmed_settings_are_limited(client, address):
    check_ended(client, address, frame(http2.SETTINGS, 0, 0) * 20_000)


def test_the_entries_of_settings_are_limited(client, address):
    entries = struct.pack(">HI", 1, 4096) * 100
    check_ended(client, address, frame(http2.SETTINGS, 0, 0, entries))
    assert client.goaways[0][0] == http2.ENHANCE_YOUR_CALM
