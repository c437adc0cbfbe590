"""Code that reads a table's output without a PyTorch operator gets no NaN."""

import copy
import ctypes
import io
import pickle
from pathlib import Path

import numpy as np
import pytest
from support import processes

import paramo

torch = pytest.importorskip("torch")

from support.torchscript import HAS_TORCHSCRIPT  # noqa: E402
import paramo.torch as remote  # noqa: E402
from paramo.torch import private  # noqa: E402

IDS = torch.tensor([2, 0])
WEIGHT = torch.arange(6.0).reshape(3, 2)

needs_guard = pytest.mark.skipif(
    not private.FORBIDS_ACCESS,
    reason="this PyTorch cannot forbid the access to a storage",
)


@pytest.fixture(scope="module")
def table(address):
    with paramo.connect(address) as cluster:
        model = remote.Embedding.from_pretrained(
            WEIGHT, False, cluster=cluster, name="raw.rows"
        )
        plain = torch.optim.SGD(model.parameters(), lr=1)
        with remote.distribute(model, plain, cluster, name="raw"):
            yield model


def at(address):
    return torch.tensor((ctypes.c_float * 4).from_address(address)[:])


def saved(output):
    stream = io.BytesIO()
    torch.save(output, stream)
    return torch.load(io.BytesIO(stream.getvalue()))


class ThroughPointer(torch.autograd.Function):
    @staticmethod
    def forward(_, output):
        return at(output.data_ptr())


def identity(x):
    return (x * 2 + 1).relu() - x - 1


def scripted(output):
    """TorchScript fuses the operators after its first calls."""
    function = torch.jit.script(identity)
    for _ in range(4):
        function(torch.ones(2, 2, requires_grad=output.requires_grad))
    return function(output)


def without_dispatch(output):
    with torch._C._DisableTorchDispatch():
        return output + 0


READS = {
    "data_ptr": lambda x: at(x.data_ptr()),
    "view": lambda x: at(x.view(4).contiguous().data_ptr()),
    "data": lambda x: at(x.data.data_ptr()),
    "untyped_storage": lambda x: at(x.untyped_storage().data_ptr()),
    "storage": lambda x: at(x.storage().data_ptr()),
    "numpy": lambda x: torch.tensor(np.asarray(x.detach())),
    "__dlpack__": lambda x: torch.tensor(np.from_dlpack(x.detach())),
    "to_dlpack": lambda x: torch.from_dlpack(torch.utils.dlpack.to_dlpack(x)),
    "as_subclass": lambda x: x.as_subclass(torch.Tensor),
    "function": ThroughPointer.apply,
    "save": saved,
    "pickle": lambda x: pickle.loads(pickle.dumps(x)),
    "copy": copy.copy,
    "share": lambda x: x.share_memory_(),
}
if HAS_TORCHSCRIPT:
    READS["script"] = scripted
if hasattr(torch.Tensor, "const_data_ptr"):
    READS["const_data_ptr"] = lambda x: at(x.const_data_ptr())

REFUSED_READS = {
    "unbound method": lambda x: at(torch.Tensor.data_ptr(x)),
    "private to_dlpack": lambda x: torch.from_dlpack(torch._C._to_dlpack(x)),
    "no dispatch": without_dispatch,
}


@pytest.mark.filterwarnings("ignore:.*deprecated")
@pytest.mark.parametrize("has_graph", [False, True])
@pytest.mark.parametrize("read", READS)
@pytest.mark.parametrize("forbids", sorted({False, private.FORBIDS_ACCESS}))
def test_a_read_gets_the_rows_and_shares_their_pull(
    table, read, has_graph, forbids, monkeypatch
):
    monkeypatch.setattr(private, "FORBIDS_ACCESS", forbids)
    before = table.cluster.stats["calls"]
    with torch.set_grad_enabled(has_graph):
        first, second = table(IDS), table(IDS.flip(0))
    assert READS[read](first).flatten().tolist() == [4, 5, 0, 1]
    assert second.flatten().tolist() == [0, 1, 4, 5]
    assert table.cluster.stats["calls"] == before + 1


def test_a_python_function_is_applied_to_the_rows(table):
    with torch.no_grad():
        assert table(IDS).apply_(lambda x: x + 1).sum() == 14
        assert table(IDS).map_(table(IDS), lambda x, y: x * y).sum() == 42


@needs_guard
@pytest.mark.parametrize("read", REFUSED_READS)
def test_a_read_that_cannot_wait_names_the_setting(table, read):
    with torch.no_grad():
        output = table(IDS)
    with pytest.raises(RuntimeError, match="defer=False"):
        REFUSED_READS[read](output)
    assert output.sum() == 10
    assert REFUSED_READS[read](output).flatten().tolist() == [4, 5, 0, 1]


@needs_guard
def test_an_operand_of_a_concatenation_stays_protected(table):
    with torch.no_grad():
        outputs = table(IDS), table(IDS)
    assert torch.cat(outputs, 1).sum() == 20
    with pytest.raises(RuntimeError, match="defer=False"):
        without_dispatch(outputs[0])
    assert outputs[0].sum() == 10


def test_the_profiler_may_record_an_outputs_address(table, capfd):
    with torch.autograd.profiler.profile(record_shapes=True) as profile:
        assert table(IDS).sum() == 10
    assert "aten::sum" in {event.name for event in profile.function_events}
    assert "defer=False" not in capfd.readouterr().err


def test_a_cpp_extension_gets_the_rows_without_deferring(address):
    program = Path(__file__).with_name("extension_program.py")
    command = [*processes.TORCH_PYTHON, program, address]
    with processes.started(command, **processes.PIPED) as process:
        processes.finish(process)
