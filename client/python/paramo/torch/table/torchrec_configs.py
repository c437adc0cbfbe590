"""Reads the configurations of the embeddings in TorchRec's collections."""

from __future__ import annotations

from typing import Any

from torch import nn

_COLLECTIONS = (
    ("embedding_bag_configs", "embedding_bags"),
    ("embedding_configs", "embeddings"),
)
_STORAGES = {"FP32": "f32", "FP16": "f16", "BF16": "bf16"}


def by_embedding(model: nn.Module) -> dict[nn.Module, Any]:
    return {
        getattr(module, tables)[config.name]: config
        for module in model.modules()
        if any(x.__module__.startswith("torchrec.") for x in type(module).mro())
        for configs, tables in _COLLECTIONS
        if hasattr(module, configs) and hasattr(module, tables)
        for config in getattr(module, configs)()
    }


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
