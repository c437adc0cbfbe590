"""The Open Inference Protocol: clients, errors and limits."""

import contextlib
import gzip
import json
import os
import re
import select
import shutil
import signal
import socket
import ssl
import subprocess
from collections.abc import Iterator
from http.client import HTTPResponse
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from serving.scored_models import EXAMPLES, predict, write_csv, write_job
from support.scoring import ScoringGroup, call, printed, tensor, text_request
from support.serving import page, release
from support.tls import cli, sign
from support.waiting import TIMEOUT, wait_until
from support.worker_runs import run

REQUEST = text_request(EXAMPLES)
BODY = json.dumps(REQUEST).encode()
INFER = "/v2/models/shop/infer"
BODY_BYTES_MAX, VALUES_MAX, WAITING_MAX = 4 << 20, 1 << 17, 256


@pytest.fixture(scope="module")
def store(cluster: Any, address: str, tmp_path_factory: Any) -> Path:
    folder = tmp_path_factory.mktemp("shop")
    run(write_job(folder, "shop"), f"--address={address}")
    release(cluster, "shop", folder / "store")
    return folder / "store"


@pytest.fixture(scope="module")
def wanted(store: Path, address: str) -> list[str]:
    file = write_csv(store.parent / "examples.csv", EXAMPLES)
    return predict(file, "shop", f"--address={address}")


@pytest.fixture(scope="module")
def group(store: Path) -> Iterator[Any]:
    with ScoringGroup("shop", store) as group:
        yield group


def replaced(*tensors: Any) -> Any:
    inputs = {x["name"].lower(): x for x in (*REQUEST["inputs"], *tensors)}
    return {"inputs": list(inputs.values())}


def curl(*arguments: Any) -> tuple[int, Any]:
    command = ["curl", "-s", "--noproxy", "*", "-w", "%{http_code}", *arguments]
    out = subprocess.run(command, capture_output=True, check=False).stdout
    return int(out[-3:]), json.loads(out[:-3] or "null")


def head(length: int, more: str = "") -> bytes:
    lines = f"Host: localhost\r\nContent-Length: {length}\r\n{more}"
    return f"POST {INFER} HTTP/1.1\r\n{lines}\r\n".encode()


def send(group: Any, data: bytes) -> socket.socket:
    link = socket.create_connection(group.http[0].split(":"), TIMEOUT)
    link.sendall(data)
    return link


def receive(link: socket.socket) -> tuple[int, Any]:
    with HTTPResponse(link) as response:
        response.begin()
        return response.status, json.loads(response.read())


@pytest.mark.parametrize(
    "header",
    ["Accept: */*", "Expect: 100-continue", "Transfer-Encoding: chunked"],
)
def test_curl_needs_no_content_type(
    group: Any, wanted: Any, header: str
) -> None:
    body = json.dumps(REQUEST | {"id": '"\n'}) + " " * 20_000
    answer = curl("-H", header, "-d", body, group.http[0] + INFER)
    assert printed(answer) == wanted
    del answer[1]["outputs"][0]["data"]
    output = {"name": "score", "datatype": "FP64", "shape": [5]}
    assert answer[1] == {
        "model_name": "shop",
        "model_version": "1",
        "id": '"\n',
        "outputs": [output],
    }


def test_tritonclient_works_in_all_its_encodings(
    group: Any, wanted: Any
) -> None:
    triton = pytest.importorskip("tritonclient.http")
    utils = pytest.importorskip("tritonclient.utils")

    def infer(columns: Any, binary: bool = True, **options: Any) -> list[str]:
        inputs = []
        for name, array in columns.items():
            datatype = utils.np_to_triton_dtype(array.dtype)
            inputs.append(triton.InferInput(name, array.shape, datatype))
            inputs[-1].set_data_from_numpy(array, binary)
        scores = client.infer("shop", inputs, **options).as_numpy("score")
        return [f"{score:.9g}" for score in scores]

    with triton.InferenceServerClient(
        group.http[0], network_timeout=TIMEOUT
    ) as client:
        assert client.is_server_live() and client.is_server_ready()
        assert client.is_model_ready("shop") and client.is_model_ready(
            "shop", "1"
        )
        assert not client.is_model_ready("shop", "9")
        assert client.get_server_metadata()["extensions"] == [
            "binary_tensor_data"
        ]
        inputs = client.get_model_metadata("shop")["inputs"]
        assert [x["name"] for x in inputs] == list(EXAMPLES)
        assert [x["datatype"] for x in inputs] == ["FP32"] + ["BYTES"] * 3

        texts = {x: np.array(EXAMPLES[x], object) for x in EXAMPLES}
        for binary in True, False:
            outputs = [triton.InferRequestedOutput("score", binary)]
            assert infer(texts, not binary, outputs=outputs) == wanted
        for coding in "gzip", "deflate":
            assert infer(texts, request_compression_algorithm=coding) == wanted
        for dtype in "f2", "f4", "f8":
            price = np.array([1.5, np.nan, 7, 20, np.nan], dtype)
            user = np.array([[3], [4], [999], [np.nan], [17]], dtype)
            assert infer(texts | {"price": price, "user": user}) == wanted
        for dtype in "i1", "i2", "i4", "i8", "u1", "u2", "u4", "u8", "?":
            price = (
                np.arange(-2, 3).astype(dtype)
                if dtype != "u8"
                else np.arange(5, dtype=dtype)
            )
            as_text = infer(texts | {"price": price.astype(str).astype(object)})
            assert infer(texts | {"price": price}) == as_text
            assert infer(texts | {"price": price}, False) == as_text
        del texts["city"]
        with pytest.raises(
            utils.InferenceServerException, match=r"400.*`city`"
        ):
            infer(texts)


def test_numbers_nulls_and_lists_equal_their_text(
    group: Any, wanted: Any
) -> None:
    tags = [["b", "a"], ["", None], ["new", "c"], ["b", "b"], ["NA", ""]]
    request = replaced(
        tensor("Price", "FP32", [1.5, None, 7, 20, None]),
        tensor("user", "INT64", [3, 4, 999, None, 17]),
        tensor("tags", "BYTES", tags, shape=[5, 2]),
        tensor("unused", "BOOL", [True]),
    )
    assert printed(group.infer(request)) == wanted
    assert printed(group.infer(text_request({x: [] for x in EXAMPLES}))) == []


INVALID = {
    "no input for columns `price`, `user`": {"inputs": REQUEST["inputs"][2:]},
    "more than one input for column `price`": {"inputs": REQUEST["inputs"] * 2},
    "`price`, example 1: `x` is not": replaced(
        tensor("price", "BYTES", list("1x345"))
    ),
    "`price`.* 32-bit": replaced(tensor("price", "FP64", [1e300] * 5)),
    "`price`: element 0 is .*1.*FP32": replaced(
        tensor("price", "FP32", ["1"] * 5)
    ),
    "`user`.*BYTES": replaced(tensor("user", "BYTES", [1] * 5)),
    "`user`.*128.*INT8": replaced(tensor("user", "INT8", [128] * 5)),
    "`user`: `datatype`": replaced(tensor("user", "STRING", ["a"] * 5)),
    "`user` has 2 examples": replaced(tensor("user", "INT8", [1, 2])),
    "`user`.*needs 5": replaced(tensor("user", "INT8", [1], shape=[5])),
    "`user`: `shape`": replaced(tensor("user", "INT8", [1], shape=[-1])),
    "`user` has the shape": replaced(
        tensor("user", "INT8", [1] * 10, shape=[5, 2])
    ),
    "`user`: `binary_data_size`": replaced(
        tensor("user", "INT8", [1], parameters={"binary_data_size": 1})
        | {"data": None}
    ),
    "no output": REQUEST | {"outputs": [{"name": "logit"}]},
    "`id`.*1024": REQUEST | {"id": "x" * 1025},
    "needs `inputs`": "[]",
    "not valid JSON.*column 2": b"{\xff",
    "16 levels": "[" * 17,
    "limit is 8192": text_request({x: ["1"] * 8193 for x in EXAMPLES}),
    "131072 values": json.dumps([0] * (VALUES_MAX + 1)),
    "`user`.*131072": replaced(tensor("user", "INT8", [], shape=[1 << 32] * 2)),
    "`tags`.*131072": replaced(tensor("tags", "BYTES", ["a|" * 30_000] * 5)),
}


def test_an_invalid_request_gets_a_400_with_the_cause(
    group: Any, wanted: Any
) -> None:
    def count(sample: str) -> int:
        text = page(group.metrics_addresses[0], "/metrics")[1]
        return int(re.findall(rf"\nparamo_serve_{sample} (\d+)", text)[0])

    invalid = 'responses_total{method="Infer",outcome="invalid"}'
    before = count(invalid), count("examples_total")
    with contextlib.closing(group.connect()) as link:
        for pattern, body in INVALID.items():
            status, response = call(link, INFER, body)
            assert status == 400 and re.search(pattern, response["error"])
            assert link.sock is not None
        assert printed(call(link, INFER, REQUEST)) == wanted
    assert count(invalid) == before[0] + len(INVALID)
    assert count("examples_total") == before[1] + 5


def test_other_mistakes_have_their_own_status(group: Any, wanted: Any) -> None:
    for model in "shop2", "shop/versions/9", "shop/versions/0":
        assert group.call(f"/v2/models/{model}/infer", REQUEST)[0] == 404
    assert group.call(INFER)[0] == group.call("/v2", REQUEST)[0] == 405
    assert group.infer(REQUEST, Host="example.invalid")[0] == 403
    for name, value in (
        ("Content-Encoding", "br"),
        ("Content-Encoding", "gzip"),
        ("Inference-Header-Content-Length", "9999"),
    ):
        assert group.infer(REQUEST, **{name: value})[0] == 400
    largest = BODY.ljust(BODY_BYTES_MAX)
    assert printed(group.infer(largest)) == wanted
    packed = gzip.compress(largest + b" ")
    assert group.infer(packed, **{"Content-Encoding": "gzip"})[0] == 413
    with send(group, head(BODY_BYTES_MAX + 1)) as link:
        assert receive(link)[0] == 413


def test_only_a_complete_request_is_followed_by_another(group: Any) -> None:
    good = head(len(BODY)) + BODY
    for first, statuses in (
        (good, [b"200", b"200"]),
        (head(len(good)).replace(b"POST", b"GET"), [b"405"]),
        (head(0, "Transfer-Encoding: chunked\r\n"), [b"400"]),
        (head(0, "X: y\r\n" * 2000), [b"400"]),
    ):
        with send(group, first + good) as link, link.makefile("rb") as file:
            link.shutdown(socket.SHUT_WR)
            assert re.findall(rb"HTTP/1.1 (\d+)", file.read()) == statuses


def test_too_many_waiting_requests_or_bytes_get_a_503(
    store: Path, wanted: Any
) -> None:
    # This limit allows two running requests, and 32 MiB of bodies.
    flags = ["--memory-limit=256MiB"]
    with ScoringGroup("shop", store, shards=2, flags=flags) as group:
        for data, count, cause in (
            (head(len(BODY)) + BODY, 2 + WAITING_MAX, "more requests"),
            (head(BODY_BYTES_MAX) + bytes(BODY_BYTES_MAX - 1), 8, "the memory"),
        ):
            os.kill(group.pids[1], signal.SIGSTOP)
            with contextlib.ExitStack() as stack:
                links = [
                    stack.enter_context(send(group, data))
                    for _ in range(count + 1)
                ]
                status, response = receive(
                    select.select(links, [], [], TIMEOUT)[0][0]
                )
                assert (
                    status == 503
                    and f"overloaded: {cause}" in response["error"]
                )
                assert group.call("/v2/health/ready")[0] == 200
            os.kill(group.pids[1], signal.SIGCONT)
            wait_until(lambda: group.infer(REQUEST)[0] == 200)
        assert printed(group.infer(REQUEST)) == wanted


def test_sigterm_lets_a_request_finish(store: Path, wanted: Any) -> None:
    with (
        ScoringGroup("shop", store) as group,
        send(group, head(len(BODY)) + BODY) as idle,
        send(group, head(len(BODY), "Expect: 100-continue\r\n")) as busy,
    ):
        assert receive(idle)[0] == 200 and b" 100 " in busy.recv(100)
        os.kill(group.pids[0], signal.SIGTERM)
        assert idle.recv(1) == b""
        busy.sendall(BODY)
        assert printed(receive(busy)) == wanted
        assert group._children[0].process.wait(TIMEOUT) == 0


def test_an_open_address_needs_tls_or_a_flag(store: Path) -> None:
    command = (
        "serve",
        "--model=shop",
        f"--store={store}",
        "--http-listen=0.0.0.0:0",
        "--check-config",
    )
    assert "--insecure-listen" in cli(*command, check=False)
    cli(*command, "--insecure-listen")


def test_tls_admits_the_readers_of_the_model(
    store: Path, wanted: Any, tmp_path: Path
) -> None:
    certs = tmp_path / "certs"
    cli("certs", "init", certs)
    ca, own = certs / "ca", tmp_path / "own"

    def ask(identity: str | None) -> Any:
        flags = [
            "--cacert",
            ca / "ca.crt",
            "--connect-to",
            f"::{group.http[0]}",
        ]
        if identity:
            sign(own, ca, identity)
            flags += ["--cert", own / "tls.crt", "--key", own / "tls.key"]
        return curl(*flags, "-d", BODY, f"https://paramo-node{INFER}")

    with ScoringGroup(
        "shop", store, shards=2, flags=[f"--tls-dir={certs / 'node'}"]
    ) as group:
        assert ask(None)[0] == curl(f"{group.http[0]}/v2")[0] == 0
        assert ask("site:a")[0] == ask("reader:bob:other")[0] == 403
        assert printed(ask("reader:ann:shop")) == wanted

        context = ssl.create_default_context(cafile=ca / "ca.crt")
        context.load_cert_chain(own / "tls.crt", own / "tls.key")
        with contextlib.closing(group.connect()) as link:
            link.sock = context.wrap_socket(
                send(group, b""), server_hostname="paramo-node"
            )
            assert printed(call(link, INFER, BODY.ljust(200_000))) == wanted
            cli("certs", "revoke", own, "--ca", ca)
            shutil.copy(ca / "ca.crl", certs / "node")
            wait_until(lambda: call(link, INFER, BODY)[0] == 403)
