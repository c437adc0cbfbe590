"""The definition of a model's state that all training patterns share."""

import subprocess
import sys

import numpy as np
import pytest
import torch
from torch import nn

import paramo
from paramo.model_state import ModelState, difference

DTYPES = [torch.bool, torch.uint8, torch.int8, torch.int16, torch.int32,
          torch.int64, torch.float16, torch.bfloat16, torch.float32,
          torch.float64, torch.complex64]


def network() -> nn.Module:
    model = nn.Sequential(nn.Linear(2, 2), nn.BatchNorm1d(2, affine=False),
                          nn.Linear(2, 2, bias=False))
    model[2].weight = model[0].weight
    model[0].bias.requires_grad_(False)
    model.register_buffer("mask", torch.tensor([0, -torch.inf]))
    model.register_buffer("order", torch.tensor([2**60 + 1, 0]))
    model.register_buffer("average", torch.zeros(2))
    model.register_buffer("cache", torch.zeros(2), persistent=False)
    return model


def kinds_of(state: ModelState) -> dict[str, str]:
    return {entry.name: entry.kind for entry in state.entries}


def test_classifies_a_module_and_counts_tied_weights_once() -> None:
    state = ModelState(network())
    assert kinds_of(state) == {
        "0.weight": "parameter", "0.bias": "constant", "mask": "constant",
        "order": "constant", "average": "statistic",
        "1.running_mean": "statistic", "1.running_var": "statistic",
        "1.num_batches_tracked": "statistic"}
    assert state.local == ["cache"]
    assert state.select("statistic", floating=True).size == 6


def test_overrides_cover_submodules_and_tied_names() -> None:
    state = ModelState(network(), {"1": "constant", "*_var": "parameter",
                                   "cache": "statistic"},
                       local="2", buffers="constant")
    kinds = kinds_of(state)
    assert state.local == ["0.weight", "2.weight"]
    assert [kinds[name] for name in ("1.running_mean", "1.running_var", "cache",
                                     "average")] == [
        "constant", "parameter", "statistic", "constant"]


@pytest.mark.parametrize("dtype", DTYPES, ids=str)
def test_bytes_are_exact_for_every_type_and_layout(dtype: torch.dtype) -> None:
    def model(seed: int) -> list[torch.Tensor]:
        values = torch.randint(2 if dtype == torch.bool else 2**62, (4, 6),
                               generator=torch.Generator().manual_seed(seed))
        if dtype.is_floating_point:
            values = values / 2**62
        values = values.to(dtype)
        return [torch.tensor([seed], dtype=torch.uint8), values.clone().T,
                values[0, 0].clone(), values.clone()[0, ::2], values[:0],
                values[1].clone().expand(3, 6), values.clone()[:1, 2]]

    source, target = model(1), model(2)
    ModelState(target).load_bytes(ModelState(source).read_bytes().tobytes())
    assert all(map(torch.equal, source, target))


def test_floats_are_rounded_only_if_they_changed() -> None:
    model = {"a": np.array([0.1]), "b": torch.tensor(0.1, dtype=torch.float64),
             "c": torch.zeros(1, dtype=torch.bfloat16),
             "d": np.int64([2**60 + 1])}
    state = ModelState(model)
    state.load(state.read() + np.float32([0, 1, 3, 0]))
    assert [value.item() for value in model.values()] == [
        0.1, float(np.float32(1.1)), 3, 2**60 + 1]


def test_follows_a_reassigned_buffer_and_refuses_a_new_shape() -> None:
    model = network()
    state = ModelState(model).select(names=["average"])
    model.average = torch.ones(2)
    state.load(2 * state.read())
    assert model.average.tolist() == [2, 2]
    model.average = torch.ones(3)
    with pytest.raises(paramo.InvalidArgument, match="'average' had shape"):
        state.read()


def test_difference_names_the_tensors() -> None:
    ours = ModelState(nn.Linear(2, 3)).signature()
    theirs = ModelState(nn.Linear(2, 3, bias=False).half()).signature()
    assert difference(ours, ours) == ""
    assert difference(ours, theirs) == (
        "'bias' is float32[3] here and missing in the group; "
        "'weight' is float32[3, 2] here and float16[3, 2] in the group")


@pytest.mark.parametrize("model, kinds, message", [
    (3, {}, "not int"),
    ([[1.0]], {}, "'0' is a list"),
    ({"w": np.broadcast_to(0.0, 2)}, {}, "'w' is read-only"),
    (np.array(["a"]), {}, "has type <U1"),
    (torch.eye(2).to_sparse(), {}, "sparse"),
    (nn.LazyLinear(2), {}, "no values yet"),
    ({"a.0": np.ones(1), "a": [np.ones(1)]}, {}, "same name"),
    (np.ones(1), {"head": "constant"}, "matches none"),
    (np.ones(1), {"0": "frozen"}, "must be one of"),
])
def test_refuses_what_it_cannot_share(model: object, kinds: dict[str, str],
                                      message: str) -> None:
    with pytest.raises(paramo.InvalidArgument, match=message):
        ModelState(model, kinds)


def test_arrays_need_no_torch() -> None:
    subprocess.run([sys.executable, "-c", """
import sys, numpy
from paramo.model_state import ModelState
state = ModelState({"w": [numpy.ones(2), numpy.ones(1, bool)]})
state.load(state.read())
state.load_bytes(state.read_bytes())
assert "torch" not in sys.modules"""], check=True)
