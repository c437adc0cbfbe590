"""Reads the configurations of TorchRec's collections, and sets their device."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from torch import nn

_COLLECTIONS = (
    ("embedding_bag_configs", "embedding_bags"),
    ("embedding_configs", "embeddings"),
)
_STORAGES = {"FP32": "f32", "FP16": "f16", "BF16": "bf16"}


def by_embedding(model: nn.Module) -> dict[nn.Module, Any]:
    return {
        embeddings[config.name]: config
        for _, embeddings, configs in _collections(model)
        for config in configs
    }


def leave_meta_device(model: nn.Module) -> None:
    """Gives each collection the device of its converted embeddings. It would
    skip `reset_parameters` while it remembers the meta device."""
    for collection, embeddings, _ in _collections(model):
        if str(vars(collection).get("_device")) == "meta":
            for weight in embeddings.parameters():
                vars(collection)["_device"] = weight.device


def storage_notice(config: Any, path: str) -> str | None:
    """Says that a table without the option "storage" ignores `data_type`."""
    name = config.data_type.name
    if (storage := _STORAGES.get(name, "f16")) == "f32":
        return None
    return (
        f"{path!r} has data_type={name}, but its table stores float32. To "
        f'store 16 bits, create the table with table_options={{"storage": '
        f'"{storage}"}}'
    )


def _collections(model: nn.Module) -> Iterator[tuple[nn.Module, Any, Any]]:
    """Yields each collection with its embeddings and their configurations."""
    for module in model.modules():
        classes = type(module).mro()
        if not any(x.__module__.startswith("torchrec.") for x in classes):
            continue
        for configs, own in _COLLECTIONS:
            if hasattr(module, configs) and hasattr(module, own):
                yield module, getattr(module, own), getattr(module, configs)()
