"""Lets Transformers resize an embedding that `building` has not allocated.

Its own method would allocate the new weight and read all of the old one.
"""

from __future__ import annotations

import contextlib
import contextvars
import sys
import types
from typing import Any

import torch
from torch import Tensor, nn

from paramo.torch.messages import invalid
from paramo.torch.table.initial.built import record_of
from paramo.torch.table.initial.resized_files import ResizedFiles

# A resumed table would not read the added rows from the files.
HOW_TO_RESIZE = (
    "to keep the trained weights, call save_pretrained on the trained model, "
    'load that folder, resize it before distribute, and pass existing="reset"'
)


def watch(undo: contextlib.ExitStack) -> None:
    """Until `undo`, each new model with an unallocated weight gets its own
    method for resizing, which thus also works after the block."""
    if (package := sys.modules.get("transformers.modeling_utils")) is None:
        return
    base = package.PreTrainedModel
    plain = base.post_init  # ends each model's constructor
    if plain.__module__ == __name__:
        return

    def post_init(model: nn.Module) -> None:
        plain(model)
        if any(map(record_of, model.parameters())):
            method = types.MethodType(_get_resized_embeddings, model)
            vars(model)["_get_resized_embeddings"] = method

    base.post_init = post_init
    undo.callback(setattr, base, "post_init", plain)


def _get_resized_embeddings(
    model: Any,
    old_embeddings: Any,
    new_num_tokens: int | None = None,
    pad_to_multiple_of: int | None = None,
    mean_resizing: bool = True,
) -> Any:
    """Like the class's method, changes the module and its weight in place."""
    module, weight = old_embeddings, old_embeddings.weight
    record = record_of(weight)
    if record is None and not hasattr(module, "_rows"):
        # An empty context has no block, which would not allocate the result.
        return contextvars.Context().run(
            type(model)._get_resized_embeddings,
            *(model, module, new_num_tokens, pad_to_multiple_of, mean_resizing),
        )
    count = len(weight) if new_num_tokens is None else new_num_tokens
    count += -count % (pad_to_multiple_of or 1)
    if count == len(weight):
        return module
    shape = count, weight.shape[1]
    if record is None:
        raise invalid(
            f"a table of {len(weight):,} rows cannot be resized", HOW_TO_RESIZE
        )
    resized = record.resized(count)
    if record.files:
        draws = count > len(weight) and not mean_resizing
        added = _draw(model, count - len(weight), shape[1]) if draws else None
        resized.files = ResizedFiles(record.files, shape, added)
    weight.data = resized.tensor()
    module.num_embeddings = count
    if module.padding_idx is not None and module.padding_idx >= count:
        module.padding_idx = None
    return module


def _draw(model: Any, count: int, dim: int) -> Tensor:
    """Returns rows with the model's own initialization."""
    rows = torch.randn(count, dim, dtype=torch.float32, device="cpu")
    model._init_weights(nn.Embedding.from_pretrained(rows))
    return rows
