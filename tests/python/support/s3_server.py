"""MinIO on loopback, and a proxy in front of it that injects faults."""

import contextlib
import hashlib
import hmac
import http.client
import http.server
import os
import re
import socket
import time

from support.processes import THRIFTY_GO, spawn
from support.waiting import wait_until


ACCESS_KEY = "test-user"
SECRET_KEY = "test/secret+with:symbols"


class Minio:
    def __init__(self, folder, host="127.0.0.1"):
        self._folder = folder
        with socket.create_server((host, 0)) as probe:
            self.address = f"{host}:{probe.getsockname()[1]}"
        self.process = None

    def start(self):
        self.process = spawn(
            [
                "minio",
                "server",
                "--quiet",
                "--address",
                self.address,
                "--console-address",
                "127.0.0.1:0",
                self._folder / "data",
            ],
            env={
                "PATH": os.environ["PATH"],
                "HOME": str(self._folder),
                "MINIO_ROOT_USER": ACCESS_KEY,
                "MINIO_ROOT_PASSWORD": SECRET_KEY,
                "MINIO_UPDATE": "off",
                "MINIO_BROWSER": "off",
                "MINIO_CALLHOME_ENABLE": "off",
                **THRIFTY_GO,
            },
        )
        wait_until(self._is_ready)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def send(self, method, target, headers, body):
        connection = http.client.HTTPConnection(self.address, timeout=120)
        with contextlib.closing(connection):
            # MinIO responds to a rejected upload without reading all of it.
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                connection.request(method, target, body, headers)
            response = connection.getresponse()
            return response.status, response.getheaders(), response.read()

    def request(
        self, method, path, query="", body=b"", service="s3", extra_headers=()
    ):
        """Sends a request with Signature Version 4 and returns the body."""
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        scope = f"{now[:8]}/us-east-1/{service}/aws4_request"
        digest = hashlib.sha256(body).hexdigest()
        headers = {
            "content-type": "application/x-www-form-urlencoded",
            "host": self.address,
            "x-amz-content-sha256": digest,
            "x-amz-date": now,
        }
        headers = dict(sorted([*headers.items(), *extra_headers]))
        signed = ";".join(headers)
        canonical = "\n".join(
            [
                method,
                path,
                query,
                *map(":".join, headers.items()),
                "",
                signed,
                digest,
            ]
        )
        text = "\n".join(
            [
                "AWS4-HMAC-SHA256",
                now,
                scope,
                hashlib.sha256(canonical.encode()).hexdigest(),
            ]
        )
        key = f"AWS4{SECRET_KEY}".encode()
        for part in [*scope.split("/"), text]:
            key = hmac.digest(key, part.encode(), "sha256")
        headers["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope}, "
            f"SignedHeaders={signed}, Signature={key.hex()}"
        )
        status, _, answer = self.send(method, f"{path}?{query}", headers, body)
        if status >= 300:
            raise OSError(answer)
        return answer.decode()

    def assume_role(self):
        """Returns the fields of new temporary credentials."""
        return dict(
            re.findall(
                r"<(\w+)>([^<]+)</",
                self.request(
                    "POST",
                    "/",
                    body=b"Action=AssumeRole&Version=2011-06-15",
                    service="sts",
                ),
            )
        )

    def _is_ready(self):
        assert self.process.poll() is None, "MinIO exited"
        with contextlib.suppress(OSError):
            return self.request("GET", "/")


class Proxy(http.server.ThreadingHTTPServer):
    """Forwards to MinIO. `fault(method, target)` returns None, an HTTP status
    or the bytes of a body to answer with, or "lose" to forward the request and
    drop the response.

    It refuses uploads without Content-MD5, as S3 does under Object Lock."""

    request_queue_size = 64  # a worker opens 16 connections at once

    def __init__(self, minio):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.minio = minio
        self.fault = lambda method, target: None


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        with contextlib.suppress(OSError, http.client.HTTPException):
            super().handle()

    def forward(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        fault = self.server.fault(self.command, self.path)
        if self.command == "PUT" and "content-md5" not in self.headers:
            fault = 400
        if isinstance(fault, int):
            status, headers = fault, []
            answer = b"<Error><Code>Injected</Code></Error>"
        elif isinstance(fault, bytes):
            status, headers, answer = 200, [], fault
        else:
            status, headers, answer = self.server.minio.send(
                self.command, self.path, self.headers, body
            )
        self.close_connection = True
        if fault == "lose":
            return
        self.send_response_only(status)
        for name, value in [*headers, ("Connection", "close")]:
            if name.lower() != "transfer-encoding":
                self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(answer)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward
