"""Uses the installed wheel. deploy/dev/check_wheel runs this in a sandbox."""

import importlib.metadata
import itertools
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import threading
import urllib.request
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import trustme
from support.s3_server import ACCESS_KEY, SECRET_KEY, Minio, Proxy

import paramo

SOURCE = Path(__file__).parents[2]

# Every library does some work, and those in C++ throw an exception.
USE_ALL_LIBRARIES = """
import grpc, pyarrow, pytest, torch, torchrec
with paramo.connect(paramo.LocalCluster(tls=True)) as cluster:
    table = cluster.table("t", dim=1, rule=paramo.SGD(lr=0.5))
    table.push([1], torch.ones(1, 1).numpy())
    assert pyarrow.array(table.pull([1])[0]).cast("str").tolist() == ["-0.5"]
    pytest.raises(paramo.NotFound, cluster.table, "absent")
with paramo.LocalCluster() as local, paramo.connect(local.address):
    check = grpc.insecure_channel(local.address).unary_unary(
        "/grpc.health.v1.Health/Check")
    assert check(b"", timeout=60) == bytes([8, 1])  # SERVING
jagged = torchrec.JaggedTensor(torch.ones(3), lengths=torch.tensor([1, 2]))
assert jagged.offsets().tolist() == [0, 1, 3]
pytest.raises(RuntimeError, torch.ones(2).view, 3)
pytest.raises(pyarrow.ArrowInvalid, pyarrow.array(["x"]).cast, "int8")
"""
# Every set of libraries that can precede Paramo. TorchRec imports PyTorch.
IMPORTS = [
    "".join(earlier) + "paramo"
    for earlier in itertools.product(
        ["", "grpc,"], ["", "torch,", "torchrec,"], ["", "pyarrow,"]
    )
]


@pytest.fixture(autouse=True)
def in_an_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(*command):
    return subprocess.check_output(command, text=True, timeout=600)


def test_the_system_is_old_and_bare():
    assert os.confstr("CS_GNU_LIBC_VERSION") == "glibc 2.28"
    assert "/lib64/libstdc++.so.6" in Path("/proc/self/maps").read_text()
    assert os.getuid() != 0
    assert not any(map(shutil.which, ["cc", "c++", "gcc", "g++"]))


@pytest.mark.parametrize(
    "suffix", ["", "-coordinator", "-serve", "-server", "-worker"]
)
def test_a_program_has_the_version_of_the_package(suffix):
    assert paramo.__version__ == importlib.metadata.version("paramo")
    assert paramo.__version__ in run("paramo" + suffix, "--version").split()


def test_the_package_has_every_module_and_the_processor_check():
    def modules(folder):
        return {path.relative_to(folder) for path in folder.rglob("*.py")}

    package = Path(paramo.__file__).parent
    assert modules(package) == modules(SOURCE / "client/python/paramo")
    assert (package / "libparamo_cpu.so").exists()


def test_every_tag_names_an_abi_that_has_a_module():
    """The tag `none` would admit free-threaded interpreters."""
    wheel = importlib.metadata.distribution("paramo").read_text("WHEEL")
    abis = set(re.findall(r"(?m)^Tag: \w+-(\w+)-", wheel))
    modules = Path(paramo.__file__).parent.glob("_core.cpython-*.so")
    assert abis == {"cp" + path.name.split("-")[1] for path in modules}
    assert {"cp310", "cp315"} <= abis


def test_the_recommender_of_the_readme_learns():
    readme = (SOURCE / "README.md").read_text()
    program = re.findall("```python\n(.*?)```", readme, re.DOTALL)[0]
    output = run(sys.executable, "-c", program)
    assert float(output.split()[-1]) < 0.6  # the bound of docs_test.py


@pytest.mark.parametrize("imports", IMPORTS)
def test_libraries_work_in_any_import_order(imports):
    run(sys.executable, "-c", f"import {imports}\n{USE_ALL_LIBRARIES}")


def test_versions_are_published_and_served():
    run(sys.executable, SOURCE / "client/python/examples/release_cycle.py")


def test_evicted_rows_survive_a_restart():
    """The wheel has another release of RocksDB than the other tests."""
    rows = np.random.default_rng(0).random((100_000, 32), np.float32)
    keys = np.arange(len(rows))
    with paramo.connect(paramo.LocalCluster(directory="data")) as cluster:
        table = cluster.table(
            "t", dim=32, rule=paramo.SGD(lr=1), memory_budget=1 << 20
        )
        for part in np.split(keys, 50):
            table.push(part, -rows[part])
    with paramo.connect(paramo.LocalCluster(directory="data")) as cluster:
        for part in np.split(keys, 50):
            assert np.array_equal(cluster.table("t").pull(part), rows[part])


def test_the_dashboard_is_served():
    command = ["paramo", "dev", "--output", "json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            url = json.loads(process.stdout.readline())["dashboard_url"]
            with urllib.request.urlopen(url, timeout=60) as page:
                assert b"Paramo" in page.read()
        finally:
            process.terminate()


@pytest.mark.skipif(sys.version_info < (3, 11), reason="pyarrow is too old")
def test_the_worker_reads_parquet_with_pyarrow():
    rows = pa.table({"x": ["a", "b"] * 500, "y": [0, 1] * 500})
    pq.write_table(rows, "d.parquet")
    Path("job.yaml").write_text("""
job: j
epochs: 3
workers: 1
data: {format: parquet, file: d.parquet, label: y, categorical: [x],
       global_batch: 50}
model: {kind: deepfm}
optimizer: {rule: adagrad, lr: 0.1}
""")
    run("paramo-worker", "--job=job.yaml", "--reference", "--save-weights=m")
    predict = ["paramo-worker", "--predict=d.parquet", "--load-weights=m"]
    a, b = map(float, run(*predict).split()[-2:])
    assert a < 0.2 < 0.8 < b

    Path("d.parquet").write_bytes(b"PAR1" + bytes(100) + b"PAR1")
    failed = subprocess.run(predict, capture_output=True, text=True)
    assert failed.returncode > 0
    assert "d.parquet" in failed.stderr


def test_https_trusts_the_certificates_of_the_system(
    tmp_path, monkeypatch, request
):
    minio = Minio(tmp_path)
    minio.start()
    request.addfinalizer(minio.kill)
    minio.request("PUT", "/bucket")
    authority = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    proxy = Proxy(minio)
    proxy.socket = context.wrap_socket(proxy.socket, server_side=True)
    threading.Thread(target=proxy.serve_forever).start()
    request.addfinalizer(proxy.shutdown)
    endpoint = f"https://127.0.0.1:{proxy.server_port}"
    monkeypatch.setenv("AWS_ENDPOINT_URL", endpoint)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY)

    store = paramo.SnapshotStore("s3://bucket")
    with pytest.raises(paramo.FailedPrecondition, match="AWS_CA_BUNDLE"):
        store.list()
    folder = Path("/etc/pki/tls/certs")
    assert os.path.ismount(folder), "this is not the sandbox"
    authority.cert_pem.write_to_path(folder / "ca-bundle.crt")
    assert store.list() == []
