"""Helpers for the tests of `paramo serve --http-listen`."""

import contextlib
import http.client
import json
import re
from typing import Any

from support.serving import page
from support.waiting import TIMEOUT

import paramo


class ScoringGroup(paramo.LocalReplicas):
    """Serving processes that also score, at the addresses in `http`."""

    def __init__(self, model: str, store: Any, **options: Any) -> None:
        super().__init__(model, store, **options)
        self.model = model
        self.path = f"/v2/models/{model}"
        self.http: dict[int, str] = {}

    def _spawn(self, index: int) -> None:
        child = self._children[index]
        address = self.http.setdefault(index, child._reserve_port())
        place = [f"--peers={self.address}", f"--replica={index}"]
        child.spawn([*place, f"--http-listen={address}", *self._flags])

    def connect(self, index: int = 0) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self.http[index], timeout=TIMEOUT)

    def call(self, path: str, body: Any = None, **headers: str) -> Any:
        with contextlib.closing(self.connect()) as link:
            return call(link, path, body, **headers)

    def infer(self, body: Any, **headers: str) -> Any:
        return self.call(f"{self.path}/infer", body, **headers)

    def columns(self) -> dict[str, dict[str, int]]:
        """Returns the first process's counts above zero for each column."""
        text = page(self.metrics_addresses[0], "/metrics")[1]
        pattern = r'paramo_serve_column_(\w+)_total\{column=(".*")\} ([1-9]\d*)'
        counts: dict[str, dict[str, int]] = {}
        for kind, label, count in re.findall(pattern, text):
            counts.setdefault(json.loads(label), {})[kind] = int(count)
        return counts


def call(
    link: http.client.HTTPConnection,
    path: str,
    body: Any = None,
    **headers: str,
) -> Any:
    """Returns the status and the JSON of a GET, or of a POST with `body`."""
    if isinstance(body, dict):
        body = json.dumps(body)
    link.request("GET" if body is None else "POST", path, body, headers)
    response = link.getresponse()
    return response.status, json.loads(response.read())


def tensor(name: str, datatype: str, data: list[Any], **more: Any) -> Any:
    shape = [len(data)]
    return {
        "name": name,
        "datatype": datatype,
        "shape": shape,
        "data": data,
    } | more


def text_request(columns: dict[str, list[str]]) -> Any:
    return {"inputs": [tensor(x, "BYTES", columns[x]) for x in columns]}


def printed(answer: Any) -> list[str]:
    """Returns the scores in a result of `call` as --predict prints them."""
    status, response = answer
    assert status == 200, response
    return [f"{score:.9g}" for score in response["outputs"][0]["data"]]
