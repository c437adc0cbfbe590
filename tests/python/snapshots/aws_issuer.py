"""Stands in on loopback for STS and for the container agent of ECS and EKS."""

import http.server
import json
from collections.abc import Callable
from urllib.parse import parse_qsl

ROLE = "arn:aws:iam::123456789012:role/backups"


class Issuer(http.server.ThreadingHTTPServer):
    """Answers a request that has `token` with the result of `issue`.

    `statuses` are HTTP errors for the next requests, and `tokens` records the
    token of every request.
    """

    def __init__(self, issue: Callable[[], dict[str, str]]) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.issue = issue
        self.token = "first+token/="
        self.statuses: list[int] = []
        self.tokens: list[str] = []

    def admit(self, token: str) -> int:
        self.tokens.append(token)
        if self.statuses:
            return self.statuses.pop(0)
        return 200 if token == self.token else 400


class _Handler(http.server.BaseHTTPRequestHandler):
    server: Issuer

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        form = dict(parse_qsl(body.decode()))
        status = self.server.admit(form.pop("WebIdentityToken"))
        assert form == {"Action": "AssumeRoleWithWebIdentity", "RoleArn": ROLE,
                        "RoleSessionName": "paramo", "Version": "2011-06-15"}
        if status != 200:
            self._reply(status, "<ErrorResponse><Error><Code>InvalidIdentity"
                                "Token</Code></Error></ErrorResponse>")
            return
        text = "".join(f"<{name}>{value}</{name}>"
                       for name, value in self.server.issue().items())
        for tag in ("Credentials", "AssumeRoleWithWebIdentityResult",
                    "AssumeRoleWithWebIdentityResponse"):
            text = f"<{tag}>{text}</{tag}>"
        self._reply(200, text)

    def do_GET(self) -> None:
        status = self.server.admit(self.headers["authorization"])
        if status != 200:
            self._reply(status, "InvalidIdentityToken\n")
            return
        fields = dict(self.server.issue())
        fields["Token"] = fields.pop("SessionToken")
        self._reply(200, json.dumps(fields))

    def _reply(self, status: int, text: str) -> None:
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())
