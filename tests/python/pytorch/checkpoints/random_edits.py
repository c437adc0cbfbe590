"""A small model, and the ways in which a program edits one around training.

Each edit takes the model and a second, plain model that supplies new values.
"""

import copy
import warnings

import torch
from torch import nn
from torch.nn.utils import parametrize, prune

IDS = torch.arange(8)


class Ranker(nn.Module):
    def __init__(self, seed):
        super().__init__()
        self.items = nn.Embedding(len(IDS), 3)
        self.body = nn.Linear(3, 3, bias=False)
        self.norm = nn.BatchNorm1d(3)
        self.head = nn.Linear(3, 1)
        self.left = nn.Linear(3, 1, bias=False)
        self.right = nn.Linear(3, 1, bias=False)
        self.right.weight = self.left.weight
        self.frozen = nn.Parameter(torch.empty(3), requires_grad=False)
        self.register_buffer("shift", torch.empty(1))
        random = torch.Generator().manual_seed(seed)
        for tensor in (*self.parameters(), self.shift, self.norm.running_mean):
            tensor.data.normal_(0, 0.5, generator=random)

    def forward(self, ids):
        rows = self.items(ids)
        hidden = (self.norm(self.body(rows)) + self.frozen).tanh()
        tied = self.left(rows) + self.right(hidden)
        return (self.head(hidden) + tied + self.shift)[:, 0]


def values_of(model):
    """Returns a copy of each parameter and buffer, by all its names."""
    tensors = dict(model.named_parameters(remove_duplicate=False))
    tensors |= dict(model.named_buffers())
    with torch.no_grad():
        tensors["items.weight"] = model.items(IDS) + 0
        return {name: x.detach().clone() for name, x in tensors.items()}


# These keep the names and shapes, and narrow no type.


@torch.no_grad()
def write_in_place(model, other):
    model.head.weight.copy_(other.head.weight)


def write_through_data(model, other):
    model.head.bias.data.add_(other.head.bias.data)
    model.frozen.data.mul_(2)


def assign_data(model, other):
    model.head.weight.data = model.head.weight.data.clamp(min=0)


def assign_zeros(model, other):
    model.head.bias.data = torch.zeros_like(model.head.bias)


def replace_parameter(model, other):
    model.head.bias = nn.Parameter(model.head.bias.detach() - 2.3)


def replace_frozen_parameter(model, other):
    model.frozen = other.frozen


def replace_tied_parameter(model, other):
    model.left.weight = model.right.weight = other.left.weight


def replace_buffer(model, other):
    model.shift = other.shift


def replace_buffer_by_float64(model, other):
    model.shift = other.shift.double()


def write_buffer(model, other):
    model.shift.sub_(other.shift)


def replace_layer(model, other):
    model.head = other.head


def write_rows(model, other):
    with torch.no_grad():
        model.items.weight[2:5] = other.items.weight[2:5]


def assign_rows(model, other):
    model.items.weight.data = other.items.weight.data


def load_layer(model, other):
    model.head.load_state_dict(other.head.state_dict())


def load_layer_by_assigning(model, other):
    model.head.load_state_dict(other.head.state_dict(), assign=True)


# So do these, but they need the layers that the exports below replace.


def load_all(model, other):
    model.load_state_dict(other.state_dict())


def load_all_by_assigning(model, other):
    model.load_state_dict(other.state_dict(), assign=True)


def replace_normalization(model, other):
    model.norm = other.norm


def widen_layer(model, other):
    model.body.double()


def cast_and_back(model, other):
    model.body.bfloat16().float()


def prune_and_remove(model, other):
    apply_mask(model, other)
    remove_mask(model, other)


def parametrize_and_remove(model, other):
    add_parametrization(model, other)
    remove_parametrization(model, other)


def remove_mask(model, other):
    prune.remove(model.body, "weight")


def remove_parametrization(model, other):
    parametrize.remove_parametrizations(model.body, "weight")


# These narrow a type.


class Quantized(torch.Tensor):
    """Stands for the tensor classes of torchao."""


def replace_by_subclass(model, other):
    rounded = model.body.weight.detach().round()
    model.body.weight = nn.Parameter(rounded.as_subclass(Quantized), False)


def cast_all(model, other):
    model.half()


def cast_layer(model, other):
    model.body.bfloat16()


def cast_table(model, other):
    model.items.half()


def replace_buffer_by_integer(model, other):
    model.norm.running_var = torch.ones(3, dtype=torch.long)


# These change the structure.


def apply_mask(model, other):
    prune.custom_from_mask(model.body, "weight", torch.eye(3) < 1)


def add_parametrization(model, other):
    parametrize.register_parametrization(model.body, "weight", nn.Softplus())


def quantize(model, other):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # of the interface's deprecation
        torch.ao.quantization.quantize_dynamic(model, {"body"}, inplace=True)


def fuse_in_place(model, other):
    model.body.weight.data.mul_(model.norm.weight.data[:, None])
    model.norm = nn.Identity()


def add_buffer(model, other):
    model.register_buffer("threshold", torch.ones(1))


def reshape_layer(model, other):
    model.body = copy.deepcopy(other.head)


def untie(model, other):
    model.right = other.right


def replace_table(model, other):
    model.items = other.items


SIMPLE = [
    *(write_in_place, write_through_data, assign_data, assign_zeros),
    *(replace_parameter, replace_frozen_parameter, replace_tied_parameter),
    *(replace_buffer, replace_buffer_by_float64, write_buffer, replace_layer),
    *(write_rows, assign_rows, load_layer, load_layer_by_assigning),
]
STORABLE = [
    *SIMPLE,
    *(load_all, load_all_by_assigning, replace_normalization, widen_layer),
    *(cast_and_back, prune_and_remove, parametrize_and_remove),
]
CASTS = [cast_all, cast_layer, cast_table, replace_buffer_by_integer]
CASTS += [replace_by_subclass]
RESTRUCTURINGS = [
    *(apply_mask, add_parametrization, quantize, fuse_in_place, add_buffer),
    *(reshape_layer, untie, replace_table),
]
# What a program does between two steps, and how it makes that permanent.
IN_TRAINING = {
    apply_mask: remove_mask,
    add_parametrization: remove_parametrization,
    **dict.fromkeys([write_through_data, assign_data, replace_buffer]),
    **dict.fromkeys([replace_frozen_parameter, prune_and_remove, load_all]),
}
