"""A serving process with a Go client, and behind proxies."""

import contextlib
import os
import queue
import re
import shutil
import signal
import socket
import subprocess
import textwrap
import threading
import time
from pathlib import Path

import grpc
import pytest
from support import http2
from support.fault_points import FaultPoints
from support.manual_blocks import read
from support.processes import started
from support.served_rows import ROWS, count, encode_lookup, publish_rows
from support.serving import page, plain_channel, repeating, serve, wrap_replica
from support.tls import channel, cli, messages
from support.waiting import TIMEOUT, wait_until

REQUEST_KEYS = range(len(ROWS))
GO_LIBRARIES = Path("/usr/share/gocode")  # where Debian installs them
NGINX = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")
NGINX_FILE = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {}
http {
access_log off; client_body_temp_path body; proxy_temp_path proxy;
fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
%s
}
"""


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    return publish_rows(tmp_path_factory.mktemp("store"))


def check_lookup(link):
    request = encode_lookup(REQUEST_KEYS)
    assert ROWS.tobytes() in link.unary_unary(http2.LOOKUP)(request, TIMEOUT)


class EnvoyLikeRelay(contextlib.ExitStack):
    """Drops the replies that it has not passed on when the server closes.

    Like Envoy, it handles the frames of the connection at once, and buffers
    those of the calls for a slower client.
    """

    DELAY_SECONDS = 0.03

    def __init__(self, target):
        super().__init__()
        self._target, self.connections = target, 0
        self._listener = self.enter_context(
            socket.create_server(("127.0.0.1", 0))
        )
        self.callback(self._listener.shutdown, socket.SHUT_RDWR)
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._start(self._accept)

    @staticmethod
    def _start(work, *args):
        def run():
            with contextlib.suppress(OSError):
                work(*args)

        threading.Thread(target=run, daemon=True).start()

    def _accept(self):
        while True:
            self._start(self._serve, self._listener.accept()[0])
            self.connections += 1

    def _serve(self, client):
        held, lock = queue.SimpleQueue(), threading.Lock()

        def pass_requests():
            try:
                while data := client.recv(1 << 16):
                    server.sendall(data)
            finally:
                server.shutdown(socket.SHUT_RDWR)

        def send(frame):
            with lock:
                client.sendall(http2.frame(*frame))

        def pass_replies():
            for due, frame in iter(held.get, None):
                time.sleep(max(due - time.monotonic(), 0))
                send(frame)

        with (
            client,
            http2.dial(self._target) as server,
            server.makefile("rb") as source,
        ):
            self._start(pass_requests)
            self._start(pass_replies)
            try:
                while frame := http2.read_frame(source):
                    if frame.stream == 0:
                        send(frame)
                    else:
                        held.put((time.monotonic() + self.DELAY_SECONDS, frame))
            finally:
                held.put(None)
                client.shutdown(socket.SHUT_RDWR)


def test_renewals_lose_no_reply_behind_a_buffering_proxy(store):
    with (
        serve("m", store, "--max-connection-age=100ms") as (local, _),
        EnvoyLikeRelay(local.addresses[0]) as relay,
        plain_channel(relay.address) as link,
        repeating(*[lambda: check_lookup(link)] * 4),
    ):
        wait_until(lambda: relay.connections > 5)


def test_a_shutdown_loses_no_reply_behind_a_buffering_proxy(
    store, tmp_path, monkeypatch
):
    search = messages()["paramo.v1.RetrieveRequest"](
        table="m.rows", queries=ROWS[3], k=1, metric="COSINE"
    )
    with contextlib.ExitStack() as stack:
        faults = stack.enter_context(FaultPoints())
        monkeypatch.setenv("PARAMO_BIN", str(wrap_replica(faults, tmp_path)))
        local, _ = stack.enter_context(serve("m", store))
        relay = stack.enter_context(EnvoyLikeRelay(local.addresses[0]))
        idle = stack.enter_context(http2.Client(http2.dial(local.addresses[0])))
        idle.read_until(lambda: idle.settings)
        with http2.Client(http2.dial(relay.address)) as client:
            with faults.hold("serve.search.running") as hold:
                stream = client.start(
                    http2.message(search.SerializeToString()),
                    {":path": "/paramo.v1.Serving/Retrieve"},
                )
                hold.wait()
                os.kill(local.pids[0], signal.SIGTERM)
                client.read_until(lambda: len(client.goaways) == 2)
                # The search outlasts the time that idle clients get.
                while idle.link.recv(1 << 16):
                    pass
            response = client.finish(stream)
        reply = messages()["paramo.v1.RetrieveReply"]
        assert reply.FromString(response.data[5:]).keys == [3]
        assert response.status == (0, "")


def is_listening(address):
    with contextlib.suppress(ConnectionRefusedError), http2.dial(address):
        return True
    return False


@contextlib.contextmanager
def nginx_of_the_guide(root, certs, upstreams):
    """Runs the guide's configuration, and yields a channel to it."""
    guide = read("docs/operate/deployment.md")
    block = re.search(r"^    upstream .*?\n(?=\n\S)", guide, re.M | re.S)[0]
    # The socket reserves a port on which nginx may still listen.
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{reserved.getsockname()[1]}"
        for old, new in {
            "listen 443": f"listen {address}",
            "a:7730": upstreams[0],
            "b:7730": upstreams[1],
            "/etc/nginx/public": f"{certs}/node",
            "/etc/paramo": str(certs),
        }.items():
            assert old in block
            block = block.replace(old, new)
        (root / "nginx.conf").write_text(NGINX_FILE % textwrap.dedent(block))
        with started([NGINX, "-p", root, "-e", "stderr", "-c", "nginx.conf"]):
            wait_until(lambda: is_listening(address))
            with channel(address, certs / "reader") as link:
                yield link


@pytest.mark.skipif(NGINX is None, reason="needs nginx (deploy/packages.txt)")
def test_nginx_with_tls_loses_and_refuses_nothing(store, tmp_path):
    certs = tmp_path / "certs"
    cli("certs", "init", certs)
    flags = f"--tls-dir={certs}/node", "--max-connection-age=100ms"
    with (
        serve("m", store, *flags, copies=2) as (local, _),
        nginx_of_the_guide(tmp_path, certs, local.addresses) as link,
    ):
        lookup = link.unary_unary(http2.LOOKUP)
        request = encode_lookup([1])
        codes = {lookup.future(request, 0.15).code().name for _ in range(30)}
        # A stall of the machine can make a call late, but never refused.
        assert "RESOURCE_EXHAUSTED" not in codes
        assert count(local, 'method="Lookup",outcome="overloaded"') == 0
        assert page(local.metrics_addresses[0], "/healthz")[0] == 200
        packed = lookup(
            encode_lookup(REQUEST_KEYS),
            TIMEOUT,
            compression=grpc.Compression.Gzip,
        )
        assert ROWS.tobytes() in packed
        with pytest.raises(grpc.RpcError) as error:
            lookup(encode_lookup(range(300_000)), TIMEOUT)  # 2.4 MB
        assert error.value.code() == grpc.StatusCode.OUT_OF_RANGE
        with repeating(*[lambda: check_lookup(link)] * 3) as progress:
            end = time.monotonic() + 1  # several renewals
            wait_until(lambda: progress() or time.monotonic() > end)
            os.kill(local.pids[0], signal.SIGTERM)
            stat = Path(f"/proc/{local.pids[0]}/stat")
            wait_until(lambda: progress() or ") Z " in stat.read_text())


@pytest.mark.skipif(
    not (GO_LIBRARIES / "src/google.golang.org/grpc").exists(),
    reason="needs golang-google-grpc-dev (deploy/packages.txt)",
)
def test_a_go_client(store, tmp_path):
    program = tmp_path / "go_client"
    subprocess.run(
        ["go", "build", "-o", program, "main.go"],
        cwd=Path(__file__).with_name("go_client"),
        env=os.environ | {"GO111MODULE": "off", "GOPATH": str(GO_LIBRARIES)},
        check=True,
    )
    table = {"dim": 32, "values": ROWS.tobytes(), "found": b"\1" * len(ROWS)}
    reply = messages()["paramo.v1.LookupReply"](version=1, tables=[table])
    (tmp_path / "request").write_bytes(encode_lookup(REQUEST_KEYS))
    (tmp_path / "reply").write_bytes(reply.SerializeToString())
    with serve("m", store) as (local, _):
        output = subprocess.check_output(
            [program, local.addresses[0], "request", "reply"],
            cwd=tmp_path,
            text=True,
        )
    outcomes = dict(line.split(": ", 1) for line in output.splitlines())
    assert "65536" in outcomes.pop("metadata")
    assert re.fullmatch(
        r"ResourceExhausted the request has 5242880 bytes; the limit is \d+",
        outcomes.pop("oversized"),
    )
    assert outcomes == {"plain": "OK", "gzip": "OK", "afterwards": "OK"}
