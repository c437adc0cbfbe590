"""Lets `save_pretrained` stream a model's tables from the cluster.

Transformers saves the model without its tables, and the tables' rows are then
added under the names that Transformers would have given them.
"""

from __future__ import annotations

import contextlib
import functools
import os
import sys
import types
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, distributed, nn

from paramo.errors import InvalidArgument
from paramo.internal import Link
from paramo.torch import callers, foreign, private
from paramo.torch.pretrained import quantized, tensor_file
from paramo.torch.pretrained.folder import Folder
from paramo.torch.step.module import TableModule
from paramo.torch.table.checkpoints import checkpoint
from paramo.torch.table.marks import Marks
from paramo.torch.table.rows import Rows
from paramo.torch.team import has_process_group
from paramo.torch.tensor import sharded
from paramo.torch.tensor.virtual import Virtual

_CONVERSIONS = "transformers.core_model_loading"  # from Transformers 5 on
_FILE_SIZE_MAX = "50GB"  # the default of Transformers
_DTYPES = {
    torch.float64: "F64",
    torch.float32: "F32",
    torch.float16: "F16",
    torch.bfloat16: "BF16",
}


def wrap(model: nn.Module) -> None:
    """Replaces `save_pretrained` on each model of Transformers that has a
    table. The method stays after the run, as the tables do."""
    base = "transformers.modeling_utils", "PreTrainedModel"
    for module in model.modules() if _CONVERSIONS in sys.modules else ():
        if foreign.is_instance(module, *base) and _tables(module):
            method = types.MethodType(save_pretrained, module)
            vars(module)["save_pretrained"] = method


def save_pretrained(
    model: Any,
    save_directory: str | os.PathLike[str],
    is_main_process: bool = True,
    state_dict: Mapping[str, Any] | None = None,
    **options: Any,
) -> None:
    """Takes the arguments of the class's method, and holds only a few MiB of a
    table at a time. If the model has DTensors, all ranks must call it.

    Raises:
        InvalidArgument: `state_dict` refers to the rows of another step, or
            `push_to_hub` is set.
        FailedPrecondition: a load has left a table incomplete.
    """
    plain = functools.partial(
        type(model).save_pretrained,
        model,
        is_main_process=is_main_process,
        **options,
    )
    if callers.trainer_saves_checkpoint():
        if _lost_ties(model):
            own = model.state_dict() if state_dict is None else state_dict
            state_dict = _separated(model, own)
        # A Trainer resumes with `load_state_dict`, which converts no names.
        plain(save_directory, state_dict=state_dict, save_original_format=False)
        return
    has_adapters = getattr(model, "_hf_peft_config_loaded", False)
    if has_adapters or options.get("distributed_checkpoint"):
        plain(save_directory, state_dict=state_dict)
        return
    if options.get("push_to_hub"):
        raise _refusal(
            "push_to_hub=True would upload the model without its tables",
            "call model.push_to_hub",
        )
    is_first = not has_process_group() or distributed.get_rank() == 0
    writes = is_main_process and is_first
    tables = _tables(model)
    with contextlib.ExitStack() as stack:
        stack.enter_context(quantized.saveable(model))
        for module in set(tables.values()):
            stack.enter_context(module._leaving_rows_out())
        if state_dict is None:
            state = _dense_state(model, writes)
        elif getattr(model, "hf_quantizer", None) is not None:
            state = {}  # Transformers saves the model's own state instead
        else:
            state = dict(state_dict)
            tables = {k: x for k, x in tables.items() if _take(state, k, x)}
        save_dense = functools.partial(
            plain, state_dict=_separated(model, state)
        )
        if writes:
            _write(model, Path(save_directory), save_dense, tables, options)
        else:
            save_dense(save_directory)


def _write(
    model: Any,
    target: Path,
    save_dense: Callable[[Path], None],
    tables: Mapping[str, TableModule],
    options: Mapping[str, Any],
) -> None:
    converts = options.get("save_original_format", True)
    entries: dict[str, tensor_file.Entry] = {}
    for prefix, module in tables.items():
        entries |= _entries(model, f"{prefix}weight", module._rows, converts)
        quantized.announce_save(module, f"{prefix}weight")
    size_max = options.get("max_shard_size", _FILE_SIZE_MAX)
    with Folder.inside(target, options.get("variant")) as folder:
        save_dense(folder.path)
        folder.add(entries, size_max, model.num_parameters())
        folder.commit()


def _tables(model: nn.Module) -> dict[str, TableModule]:
    """Returns the converted embeddings by their prefixes in a state dict."""
    return {
        f"{path}.".replace(f"{private.RECOMPUTED}.", ""): module
        for path, module in model.named_modules(remove_duplicate=False)
        if isinstance(module, TableModule) and module._rows.spec.is_bounded
    }


def _lost_ties(model: Any) -> set[str]:
    """Returns the keys that share another's tensor, but will not after a load.

    `tie_word_embeddings` governs all ties, such as that of BART's encoder and
    decoder. Transformers would save such a tensor under one name only.
    """
    kept = model.get_expanded_tied_weights_keys(all_submodels=True)
    find = model.get_parameter_or_buffer
    lost = {
        key
        for key, source in _ties(model).items()
        if key not in kept and find(key) is find(source)
    }
    if not lost:
        return lost
    # The configuration of T5 turns the flag on again.
    loaded = model.config.from_dict(model.config.to_dict())
    return set() if getattr(loaded, "tie_word_embeddings", False) else lost


def _ties(model: Any) -> dict[str, str]:
    """Returns the source of each key that the model's construction tied."""
    return getattr(model, "all_tied_weights_keys", {})


def _separated(model: Any, state: Mapping[str, Any]) -> dict[str, Any]:
    """Copies the tensors of `_lost_ties`, so that Transformers saves them."""
    lost = _lost_ties(model)
    return {
        key: x.clone() if key in lost and type(x) is Tensor else x
        for key, x in state.items()
    }


def _dense_state(model: nn.Module, keeps: bool) -> dict[str, Any]:
    """Gathers one sharded tensor at a time. A tied tensor stays tied."""
    state = model.state_dict(keep_vars=True)
    gathered: dict[int, Tensor] = {}
    for key, tensor in state.items():
        if sharded.is_sharded(tensor):
            if id(tensor) not in gathered:
                whole = sharded.whole(tensor.detach())
                gathered[id(tensor)] = whole.cpu() if keeps else Tensor()
            state[key] = gathered[id(tensor)]
        elif isinstance(tensor, Tensor):
            state[key] = tensor.detach()
    return state if keeps else {}


def _take(state: dict[str, Any], prefix: str, module: TableModule) -> bool:
    """Removes the entries that only stand for a table's present rows, and
    returns whether there were any. A copy of all rows stays in `state`."""
    weight = state.get(f"{prefix}weight")
    if isinstance(weight, Tensor) and not isinstance(weight, Virtual):
        state[f"{prefix}weight"] = weight.to(module._rows.gradient.handle.dtype)
        return False
    names = [x for x in checkpoint.ENTRIES if prefix + x in state]
    entries = {x: state.pop(prefix + x) for x in names}
    if isinstance(weight, tuple):
        entries = dict(weight)
    if entries and not checkpoint.is_present(module._rows, entries):
        raise _refusal(
            f"state_dict does not have the present rows of {module._rows.name}",
            "load it into the model, and then save without state_dict",
        )
    return bool(entries)


def _entries(
    model: Any, key: str, rows: Rows, converts: bool
) -> dict[str, tensor_file.Entry]:
    """Finds a table's parts by converting a tensor without values."""
    source = None if key in _lost_ties(model) else _ties(model).get(key)
    is_repeated = source and model.get_parameter(source) is rows.gradient.handle
    if is_repeated or key in (model._keys_to_ignore_on_save or ()):
        return {}
    Link(rows.cluster).settle()
    if rows.table is not None and not rows.is_served:
        Marks(rows.cluster, rows.name).check(rows.name, "save a model")
    weight = rows.gradient.handle
    whole = torch.empty(weight.shape, dtype=weight.dtype, device="meta")
    parts = {key: whole}
    if converts:
        parts = sys.modules[_CONVERSIONS].revert_weight_conversion(model, parts)
    entries = {}
    for name, part in parts.items():
        is_view = private.base_of(part) is whole and part.is_contiguous()
        if not (is_view and part.shape[1:] == whole.shape[1:]):
            raise _refusal(
                f"Transformers computes {name} from {key}, and does not merely "
                "split its rows",
                "pass save_original_format=False",
            )
        first = int(part.storage_offset()) // rows.dim
        pieces = functools.partial(_pull, rows, first, first + len(part))
        entries[name] = tensor_file.Entry(
            _DTYPES[part.dtype], list(part.shape), part.nbytes, pieces
        )
    return entries


def _pull(rows: Rows, first: int, end: int) -> Iterator[Any]:
    """Yields the bytes of a range of rows, in the weight's dtype."""
    count = max(tensor_file.PIECE_BYTES // (4 * rows.dim), 1)
    for start in range(first, end, count):
        keys = torch.arange(start, min(start + count, end), device="cpu")
        values = rows.pull(keys).to(rows.gradient.handle.dtype)
        yield values.view(torch.uint8).numpy()


def _refusal(message: str, hint: str) -> InvalidArgument:
    return InvalidArgument(message, action="save a model", hint=hint)
