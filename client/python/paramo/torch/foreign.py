"""Finds the parts of other distributed trainers that a program has kept."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Any

from torch import Tensor, distributed, nn

from paramo.torch import callers
from paramo.torch.messages import invalid, warn

_TORCHREC = "torchrec.distributed."
_DMP = _TORCHREC + "model_parallel"
_FSDP = "torch.distributed.fsdp"
_EXTERNAL = 'distribute(..., dense="external")'


def is_instance(value: Any, module: str, name: str) -> bool:
    """Does not import the module, without which there is no such object."""
    return isinstance(value, getattr(sys.modules.get(module), name, ()))


def check_model(model: nn.Module, dense: str) -> None:
    """Raises InvalidArgument if the placement cannot train its wrappers."""
    for module in model.modules():
        if is_instance(module, _DMP, "DistributedModelParallel") or is_instance(
            module, _TORCHREC + "types", "ShardedModule"
        ):
            raise _sharded_by_torchrec()
        if dense != "external" and (
            is_instance(module, _FSDP, "FSDPModule")
            or is_instance(module, _FSDP, "FullyShardedDataParallel")
        ):
            raise _sharded("FSDP (fully_shard) has sharded the model")
    if dense != "external":
        check_whole(model.parameters())


def check_whole(parameters: Iterable[Tensor]) -> None:
    """For the placements in which Paramo exchanges the dense gradients."""
    kind = "torch.distributed.tensor", "DTensor"
    if any(is_instance(p, *kind) for p in parameters):
        raise _sharded(
            "a parameter is a DTensor of fully_shard or of tensor parallelism"
        )


def check_batch_norm(model: nn.Module, dense: str, is_alone: bool) -> None:
    """For the same placements. It only warns, as the model still trains."""
    has_layer = any(isinstance(x, nn.SyncBatchNorm) for x in model.modules())
    if is_alone or not has_layer:
        return
    advice = (
        f"To keep it, call init_process_group and {_EXTERNAL}; otherwise use "
        "BatchNorm"
    )
    if not (distributed.is_available() and distributed.is_initialized()):
        warn(
            "without a process group, SyncBatchNorm uses only each worker's "
            f"own batch. {advice}"
        )
    elif dense == "allreduce":
        warn(
            "SyncBatchNorm's collectives are not ordered with the all-reduce "
            f"of the gradients, so the workers can deadlock. {advice}"
        )


def check_not_sharding() -> None:
    """Called when the modules of a model with a table are listed."""
    if callers.torchrec_shards():
        raise _sharded_by_torchrec()


def _sharded(message: str) -> Exception:
    return invalid(
        message, f"call {_EXTERNAL}, which leaves the dense layers to PyTorch"
    )


def _sharded_by_torchrec() -> Exception:
    return invalid(
        "DistributedModelParallel shards the embeddings, as the servers do",
        f"remove it, call {_EXTERNAL} on the plain model, and put DDP or FSDP2 "
        "around its dense part",
    )
