"""Passes the outputs of tables to raw_reader.cc; the argument is an address.

It is a program of its own, because a process cannot unload an extension.
"""

import fcntl
import hashlib
import importlib.util
import os
import subprocess
import sys
import sysconfig
import warnings
from pathlib import Path

import pytest
import torch

import paramo
import paramo.torch as remote
from paramo.torch import private

IDS = torch.tensor([[2], [0]])
WEIGHT = torch.arange(6.0).reshape(3, 2)
EXPECTED = [4, 5, 0, 1]
NO_MEMORY = "not allocated yet"
REFUSAL = "defer=False" if private.FORBIDS_ACCESS else NO_MEMORY


def compile_extension():
    source, root = Path(__file__).with_name("raw_reader.cc"), torch.__path__[0]
    abi = int(torch.compiled_with_cxx11_abi())
    flags = [
        *("-std=c++20", "-shared", "-fPIC", f"-D_GLIBCXX_USE_CXX11_ABI={abi}"),
        *(f"-isystem{root}/include", f"-I{sysconfig.get_path('include')}"),
        *(f"-L{root}/lib", "-lc10", "-ltorch_cpu", "-ltorch_python"),
    ]
    key = repr((source.read_text(), flags, torch.__version__)).encode()
    cache = Path(os.getenv("XDG_CACHE_HOME") or Path.home() / ".cache")
    directory = cache / "paramo" / "raw_reader"
    directory.mkdir(parents=True, exist_ok=True)
    library = directory / f"{hashlib.sha256(key).hexdigest()[:16]}.so"
    with library.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not library.exists():
            partial = library.with_suffix(".partial")
            subprocess.run(["c++", source, "-o", partial, *flags], check=True)
            partial.rename(library)
    return library


def load_extension():
    """As `torch.utils.cpp_extension.load`, it bypasses `import`."""
    path = compile_extension()
    spec = importlib.util.spec_from_file_location("raw_reader", path)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def build(cluster, name, **options):
    """Returns two hand-built tables and a converted one, and the optimizer."""
    model = torch.nn.ModuleList(
        kind.from_pretrained(
            WEIGHT, False, cluster=cluster, name=f"{name}.{index}"
        )
        for index, kind in enumerate([remote.Embedding, remote.EmbeddingBag])
    )
    model.append(torch.nn.Embedding.from_pretrained(WEIGHT.clone(), False))
    plain = torch.optim.SGD(model.parameters(), lr=1)
    return model, remote.distribute(model, plain, cluster, name=name, **options)


def count_pulls(cluster, tables):
    before = cluster.stats["calls"]
    for output in [table(IDS) for table in tables]:
        assert output.flatten().tolist() == EXPECTED
    return cluster.stats["calls"] - before


def main(cluster):
    extension = load_extension()
    model, optimizer = build(cluster, "extension")
    with optimizer:
        assert count_pulls(cluster, model) == 1
        for table in model:
            output = table(IDS)
            with pytest.raises(RuntimeError, match=REFUSAL):
                extension.read(output)
            assert extension.read(output.clone()) == EXPECTED
            assert extension.read(output) == EXPECTED
        with torch.autograd.profiler.profile(record_shapes=True):
            with pytest.raises(RuntimeError, match=NO_MEMORY):
                extension.read(model[0](IDS))

    model, optimizer = build(cluster, "never", defer=False)
    with optimizer:
        assert [extension.read(table(IDS)) for table in model] == [EXPECTED] * 3


if __name__ == "__main__":
    warnings.simplefilter("error")
    with paramo.connect(sys.argv[1]) as connection:
        main(connection)
