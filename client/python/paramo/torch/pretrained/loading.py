"""Lets `from_pretrained` leave the rows of large embeddings in their files.

Transformers has no public way to skip a tensor, so `building` wraps the method
that reads the checkpoint. That method still loads all other tensors.
"""

from __future__ import annotations

import collections
import contextlib
import copy
import functools
import importlib
import inspect
import os
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, NamedTuple

from torch import Tensor, nn

from paramo import _core
from paramo.errors import InvalidArgument
from paramo.torch.messages import warn
from paramo.torch.pretrained import quantized
from paramo.torch.table.initial.row_files import RowFiles, Stamp, stamp_of

_LOADER = "_load_pretrained_model"
_DISTRIBUTED_LOADER = "_load_and_finalize_distributed_pretrained_model"
_QUANTIZER_HOOK = "preprocess_model"
_RELEASE_MIN = 5, 27
_DTYPES = "F32", "F16", "BF16"
_LOAD_WHOLE = (
    "to load the embedding into memory, call from_pretrained outside "
    "paramo.torch.building()"
)
_DEQUANTIZE = f"dequantize the embedding, and save it as {', '.join(_DTYPES)}"


class _Stored(NamedTuple):
    """A tensor of the checkpoint. Indexing `lazy` reads its values."""

    path: str
    stamp: Stamp
    lazy: Any


class PretrainedLoads(contextlib.ExitStack):
    """Wraps the loaders of Transformers, from `watch` until it is closed.

    Args:
        record_of: returns the record of a weight that `building` has left
            unallocated, or None. A load sets the record's `files`.
    """

    def __init__(self, record_of: Callable[[Tensor], Any]) -> None:
        super().__init__()
        self._record_of = record_of
        self._is_watching = False

    def watch(self) -> None:
        """Call this for each unallocated weight. `from_pretrained` builds its
        model before it reads the checkpoint, so that is early enough."""
        package = sys.modules.get("transformers.modeling_utils")
        if package is None or self._is_watching:
            return
        self._is_watching = True
        quantizer = getattr(package, "HfQuantizer", type)
        has_loader = hasattr(package.PreTrainedModel, _LOADER)
        if has_loader and hasattr(quantizer, _QUANTIZER_HOOK):
            self._wrap_quantizers(quantizer)
        else:
            warn(
                "with this release of Transformers, from_pretrained loads "
                "large embeddings into memory; upgrade Paramo"
            )
        for base in package.PreTrainedModel.__mro__:
            if _LOADER in vars(base):
                self._wrap(base, _LOADER, self._load)
            if _DISTRIBUTED_LOADER in vars(base):
                self._wrap(base, _DISTRIBUTED_LOADER, _refuse)

    def watch_scales(self) -> None:
        """Call this for each allocated weight, whose load is only checked."""
        if _is_recent():
            self.watch()

    def _wrap_quantizers(self, base: type) -> None:
        """A quantizer replaces modules before the checkpoint is read."""
        plain = getattr(base, _QUANTIZER_HOOK)

        @functools.wraps(plain)
        def wrapped(own: Any, model: Any, *args: Any, **kwargs: Any) -> Any:
            tables = self._unloaded(model)
            with quantized.keeping_embeddings(own, model, tables):
                return plain(own, model, *args, **kwargs)

        setattr(base, _QUANTIZER_HOOK, wrapped)
        self.callback(setattr, base, _QUANTIZER_HOOK, plain)

    def _wrap(self, base: type, name: str, load: Callable[..., Any]) -> None:
        """Both loaders take the model as their first argument."""
        plain = getattr(base, name)

        @functools.wraps(plain)
        def wrapped(model: nn.Module, *args: Any, **kwargs: Any) -> Any:
            if tables := self._unloaded(model):
                _check_release()
                call = inspect.signature(plain).bind(model, *args, **kwargs)
                result = load(plain, call.arguments, tables)
            else:
                result = plain(model, *args, **kwargs)
            if name == _LOADER and _is_recent():
                _check_scales_are_used(model, result[0].unexpected_keys, tables)
            return result

        original = vars(base)[name]
        is_method = inspect.isfunction(original)
        setattr(base, name, wrapped if is_method else staticmethod(wrapped))
        self.callback(setattr, base, name, original)

    def _unloaded(self, model: nn.Module) -> dict[str, Tensor]:
        """Returns the weights to leave in their files, by key. Transformers
        loads a weight that is tied to another kind of layer."""
        weights = dict(model.named_parameters(remove_duplicate=False))
        uses = collections.Counter(weights.values())
        tied = getattr(model, "all_tied_weights_keys", {})
        loaded = {
            tied.get(key, key)
            for key, weight in weights.items()
            if uses[weight] > 1 or not self._record_of(weight)
        }
        return {
            key: weight
            for key, weight in weights.items()
            if (record := self._record_of(weight))
            and record.files is None
            and tied.get(key, key) not in loaded
        }

    def _load(
        self,
        plain: Callable[..., Any],
        arguments: dict[str, Any],
        tables: Mapping[str, Tensor],
    ) -> Any:
        model = arguments["model"]
        config = arguments["load_config"]
        paths = arguments["checkpoint_files"] or [""]
        if config.device_mesh is not None:
            _refuse(plain, arguments, tables)
        if config.device_map:
            _place(tables, config.device_map)
        if not all(str(x).endswith(".safetensors") for x in paths):
            raise _refusal(
                f"{min(tables)} can be streamed only from safetensors files",
                f"convert the checkpoint; {_LOAD_WHOLE}",
            )
        with contextlib.ExitStack() as opened:
            stored = _open(paths, opened)
            given = config.weight_mapping or []
            mapping = [x for x in map(quantized.without_scales, given) if x]
            sources, others = _sources(model, mapping, stored, tables)
            files = {
                key: _row_files(model, key, names, others, stored)
                for key, names in sources.items()
                if names or quantized.entries_of(model, key, stored)
            }
            left = {y for x in files.values() for _, y in x.parts + x.scales}
            arguments["state_dict"] = {
                name: x.lazy for name, x in stored.items() if name not in left
            }
            # Transformers reserves device memory for the expected keys.
            keys = arguments.get("expected_keys") or model.state_dict()
            arguments["expected_keys"] = [x for x in keys if x not in tables]
            report, *rest = plain(**arguments)
        # A save splits a table as it was split, but without the quantizer.
        if used := [x for x in mapping if x not in given and x.was_used()]:
            model._weight_conversions += used
        # Transformers initializes and reports the tables that have no files.
        for key, own in files.items():
            weight = tables[key].requires_grad_()  # as for each loaded weight
            report.missing_keys.discard(key)
            module = model.get_submodule(key.rpartition(".")[0])
            # Transformers must still initialize a subclass's other tensors.
            is_plain = type(module) is nn.Embedding
            vars(module)["_is_hf_initialized"] = is_plain
            vars(weight)["_is_hf_initialized"] = True
            self._record_of(weight).files = own
            if own.scales:
                quantized.note_load(model, key)
        return report, *rest


def _place(tables: Mapping[str, Any], device_map: Any) -> None:
    """Several devices need hooks of Accelerate, which read all weights."""
    device, *others = set(device_map.values())
    if others or device == "disk":
        raise _refusal(
            f"{min(tables)} cannot be streamed if device_map has several "
            "devices or the disk",
            f'name one device, as in device_map="cuda"; {_LOAD_WHOLE}',
        )
    for weight in tables.values():
        weight.place(device)


def _open(paths: Sequence[Any], stack: contextlib.ExitStack) -> Any:
    """Returns a `_Stored` for each name. The files are not mapped, because
    Linux refuses a private mapping that exceeds the memory."""
    safetensors = importlib.import_module("safetensors")
    stored = {}
    for path in map(os.path.abspath, paths):
        stamp = stamp_of(path)
        file = safetensors.safe_open(path, "pt", backend="pread")
        stack.enter_context(file)
        for name in file.keys():  # noqa: SIM118
            stored[name] = _Stored(path, stamp, file.get_slice(name))
    return stored


def _sources(
    model: Any,
    mapping: Sequence[Any],
    names: Collection[str],
    keys: Collection[str],
) -> tuple[dict[str, list[str]], list[str]]:
    """Returns the names of each key's consecutive parts, as the model's
    conversion `mapping` defines them. Also returns the names that the model has
    no place for, among which are the parts' scales."""
    core = importlib.import_module("transformers.core_model_loading")
    state = model.state_dict()
    aliases = {quantized.stored_key(model, key): key for key in keys}
    state |= {alias: state[key] for alias, key in aliases.items()}

    def rename(name: str, transforms: Sequence[Any]) -> Any:
        renamings = [x for x in transforms if not hasattr(x, "operations")]
        converters = [x for x in transforms if hasattr(x, "operations")]
        key, pattern = core.rename_source_key(
            name, renamings, converters, model.base_model_prefix, state
        )
        is_literal = key not in state and name in state
        return (name, None) if is_literal else (key, pattern)

    probe = copy.deepcopy(mapping)  # a transform remembers what it has matched
    found: dict[str, list[str]] = {key: [] for key in keys}
    others = set()
    for name in sorted(names, key=core.dot_natural_key):
        key, pattern = rename(name, probe)
        key = aliases.get(key, key)
        if key not in state:
            others.add(name)
        if key not in found:
            continue
        rename(name, mapping)  # `save_pretrained` reverts only those in use
        found[key].append(name)
        for transform in mapping if pattern else ():
            is_used = pattern in transform.source_patterns
            if is_used and not _joins_rows(transform, core):
                raise _refusal(
                    f"Transformers computes {key} from {name}, and does not "
                    "merely join consecutive rows",
                    _LOAD_WHOLE,
                )
    return found, [x for x in names if x in others]


def _joins_rows(transform: Any, core: Any) -> bool:
    return len(transform.source_patterns) == 1 and all(
        type(x) is core.Concatenate and x.dim == 0
        for x in getattr(transform, "operations", ())
    )


def _row_files(
    model: Any,
    key: str,
    names: list[str],
    others: list[str],
    stored: Mapping[str, _Stored],
) -> RowFiles:
    """Raises InvalidArgument unless the parts make up exactly the weight."""
    count, dim = model.get_parameter(key).shape
    entries = quantized.entries_of(model, key, stored)
    tensors = {own: stored[name].lazy for own, name in entries.items()}
    dequantize = _DEQUANTIZE
    if quantized.fits_quantizer(model, key, tensors):
        dequantize += f"; or, {_LOAD_WHOLE}"
    if not names:
        raise _refusal(
            f"the checkpoint has no rows for {key}",
            "load a folder that save_pretrained has written. A Trainer's "
            "checkpoint that refers to a snapshot needs "
            "resume_from_checkpoint. If the rows are in a quantized layout, "
            + dequantize,
        )
    hint = "check that the checkpoint is complete, and fits the configuration"
    found = 0
    for name in names:
        shape = stored[name].lazy.get_shape()
        dtype = stored[name].lazy.get_dtype()
        if shape[1:] != [dim]:
            raise _refusal(
                f"{name} has the shape {shape} and the type {dtype}, but {key} "
                f"has {dim} columns",
                hint if dtype in _DTYPES else dequantize,
            )
        found += shape[0]
    if found != count:
        raise _refusal(
            f"{key} has {count:,} rows, but the checkpoint has {found:,} rows "
            f"in {len(names)} part{'s' * (len(names) > 1)}",
            "to resize the embedding, load the model with its stored size, and "
            f"then call resize_token_embeddings. Otherwise {hint}",
        )
    parts = tuple((stored[x].path, x) for x in names)
    try:
        scales = _core.find_scales(parts, [(stored[x].path, x) for x in others])
    except InvalidArgument as error:
        raise _refusal(error.message, dequantize) from None
    for name in () if scales else names:
        if (dtype := stored[name].lazy.get_dtype()) not in _DTYPES:
            raise _refusal(f"{name} has the type {dtype}", dequantize)
    stamps = {path: stored[name].stamp for path, name in (*parts, *scales)}
    return RowFiles(parts, tuple(sorted(scales)), (count, dim), stamps)


def _check_scales_are_used(
    model: Any, unused: Collection[str], tables: Collection[str]
) -> None:
    """Without a quantizer for an embedding, Transformers loads its codes as
    values, and drops its scales."""
    keys = {
        f"{path}.weight"
        for path, x in model.named_modules(remove_duplicate=False)
        if isinstance(x, nn.Embedding)
    }
    keys |= {x for x, y in model.all_tied_weights_keys.items() if y in keys}
    for key in sorted(keys.difference(tables)):
        for own, name in quantized.entries_of(model, key, unused).items():
            if quantized.is_scale(own):
                raise _refusal(
                    f"Transformers would load {key} without its scale {name}",
                    f"{_DEQUANTIZE}; or, unless it is tied to an output layer, "
                    "pass building a min_bytes below its size",
                )


def _is_recent() -> bool:
    release = getattr(sys.modules.get("transformers"), "__version__", "0")
    return tuple(map(int, release.split(".")[:2])) >= _RELEASE_MIN


def _check_release() -> None:
    if not _is_recent():
        release = sys.modules["transformers"].__version__
        raise _refusal(
            f"Transformers {release} cannot leave an embedding in its files",
            "upgrade to {}.{} or later; {}".format(*_RELEASE_MIN, _LOAD_WHOLE),
        )


def _refuse(_: Any, __: Any, tables: Collection[str]) -> None:
    raise _refusal(
        f"{min(tables)} cannot be streamed with distributed_config, or from a "
        "distributed checkpoint",
        "load safetensors files without distributed_config, and call "
        "fully_shard yourself",
    )


def _refusal(message: str, hint: str) -> InvalidArgument:
    return InvalidArgument(message, action="load a pretrained model", hint=hint)
