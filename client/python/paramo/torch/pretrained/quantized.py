"""Keeps a quantizer of Transformers away from the embeddings that stay in their
files. Paramo applies their scales itself, and they hold floats from then on."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any

import torch
from torch import nn

from paramo.torch.messages import say

_STORED_NAME = "_paramo_stored_name"
_STORED_LAYOUT = "_paramo_stored_layout"
_WAS_QUANTIZED = "_paramo_was_quantized"
_CODES = {torch.int8: "I8", torch.uint8: "U8", torch.float8_e4m3fn: "F8_E4M3"}
# The names of client/import/scales.cc, within a module or one of its parts.
_SCALE = re.compile(
    r"(\w+\.)?(scales?|qscale_weight|(weight|embedding)_scale(_inv)?)"
)


@contextlib.contextmanager
def keeping_embeddings(
    quantizer: Any, model: Any, keys: Collection[str]
) -> Iterator[None]:
    """Puts back the modules of these weights, if the quantizer replaces them in
    the block. Its configuration then exempts them, so that Transformers can
    load the floats that a save writes."""
    paths = [key.rpartition(".")[0] for key in keys]
    modules = {path: model.get_submodule(path) for path in paths}
    yield
    prefix = f"{model.base_model_prefix}."
    exempt = []
    for path, module in modules.items():
        if (other := model.get_submodule(path)) is module:
            continue
        for name, x in other.named_parameters(recurse=False):
            if x.element_size() == 1:
                vars(module).setdefault(_STORED_NAME, name)
        vars(module)[_STORED_LAYOUT] = {
            name: (list(x.shape), _CODES.get(x.dtype))
            for name, x in other.state_dict().items()
        }
        model.set_submodule(path, module)
        # A pattern, because a model may be loaded with or without its head.
        own = re.escape(path.removeprefix(prefix))
        exempt.append(f"({re.escape(prefix)})?{own}")
    if exempt:
        # The quantizer's own list includes the defaults, which any list of the
        # configuration turns off.
        skipped = sorted(getattr(quantizer, "modules_to_not_convert", ()))
        quantizer.quantization_config.modules_to_not_convert = skipped + exempt


def stored_key(model: nn.Module, key: str) -> str:
    """Returns the key under which the quantizer would load a weight."""
    path, dot, own = key.rpartition(".")
    name: str = vars(model.get_submodule(path)).get(_STORED_NAME, own)
    return path + dot + name


def entries_of(model: Any, key: str, names: Collection[str]) -> dict[str, str]:
    """Returns the `names` that are in the weight's module, by their own parts.
    Besides the rows, these may be scales or a reference to a snapshot."""
    own = key.removeprefix(f"{model.base_model_prefix}.").removesuffix("weight")
    found = {f".{name}".partition(f".{own}")[2]: name for name in names}
    found.pop("", None)
    return found


def is_scale(own_name: str) -> bool:
    return bool(_SCALE.fullmatch(own_name))


def fits_quantizer(
    model: nn.Module, key: str, tensors: Mapping[str, Any]
) -> bool:
    """Whether the quantizer's own module would load exactly these tensors,
    which are slices of safetensors files."""
    layout = {}
    for name, x in tensors.items():
        code = x.get_dtype() if x.get_dtype() in _CODES.values() else None
        layout[name] = x.get_shape(), code
    module = model.get_submodule(key.rpartition(".")[0])
    return layout == vars(module).get(_STORED_LAYOUT)


def without_scales(transform: Any) -> Any:
    """Returns a conversion without the scales and the operation that a
    quantizer has added to it, or None if nothing else remains."""
    operations = getattr(transform, "operations", ())
    own = [x for x in operations if not hasattr(x, "hf_quantizer")]
    if len(own) == len(operations):
        return transform
    sources = [x for x in transform.source_patterns if x.endswith("weight")]
    if not (own and sources):
        return None
    return transform.copy(sources, transform.target_patterns, operations=own)


@contextlib.contextmanager
def saveable(model: Any) -> Iterator[None]:
    """Transformers 5.27 calls `is_serializable` also on the quantizers that
    define it as a property. A save works without such a quantizer."""
    quantizer = getattr(model, "hf_quantizer", None)
    with contextlib.ExitStack() as stack:
        if getattr(quantizer, "is_serializable", None) is True:
            stack.callback(setattr, model, "hf_quantizer", quantizer)
            model.hf_quantizer = None
        yield


def note_load(model: nn.Module, key: str) -> None:
    vars(model.get_submodule(key.rpartition(".")[0]))[_WAS_QUANTIZED] = True


def announce_save(module: Any, key: str) -> None:
    """Tells the user why the files have grown."""
    if _WAS_QUANTIZED in vars(module):
        dtype = str(module.weight.dtype).removeprefix("torch.")
        say(
            f"{key} was quantized in the pretrained checkpoint, and is saved "
            f"as {dtype} without scales"
        )
