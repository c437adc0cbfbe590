"""The tests of torch_run_test.py, under a certificate's name prefix."""

from pathlib import Path

import pytest
from pytorch.runs.torch_run_test import *  # noqa: F403
from support.local_cluster import PatientCluster

pytest.importorskip("cryptography")
from support.tls import sign  # noqa: E402


@pytest.fixture(scope="module")
def secure(local_faults):
    with PatientCluster(shards=2, tls=True, faults=local_faults) as local:
        yield local


@pytest.fixture(params=["servers", "job", "hybrid", "replicate"])
def placement(request):
    """The toy placement is not part of the product, so it runs only once."""
    return request.param


@pytest.fixture
def name(name):
    return f"{name}.ads.model"


@pytest.fixture
def address(secure, name, tmp_path, monkeypatch):
    ca, prefix = Path(secure.tls_dir).parent / "ca", name.removesuffix("model")
    folder = sign(tmp_path / "tls", ca, f"trainer:x:{prefix}")
    monkeypatch.setenv("PARAMO_TLS_DIR", str(folder))
    return secure.address
