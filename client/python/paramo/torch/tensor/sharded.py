"""Reads a `DTensor`, without importing its package for other programs."""

from __future__ import annotations

import sys
from typing import Any

from torch import Tensor, nn


def is_in_use() -> bool:
    return "torch.distributed.tensor" in sys.modules


def is_sharded(tensor: Any) -> bool:
    if type(tensor) in (Tensor, nn.Parameter):  # each step asks for many
        return False
    package = sys.modules.get("torch.distributed.tensor")
    return isinstance(tensor, getattr(package, "DTensor", ()))


def local_part(tensor: Any) -> Tensor:
    """Returns the values that this rank holds, without copying them."""
    part: Tensor = tensor.to_local() if is_sharded(tensor) else tensor
    return part


def like(values: Tensor, tensor: Any) -> Tensor:
    """Shards all values as `tensor` is. All ranks of its mesh call this."""
    package = sys.modules["torch.distributed.tensor"]
    made: Tensor = package.distribute_tensor(
        values.to(tensor.device, tensor.dtype),
        tensor.device_mesh,
        tensor.placements,
    )
    return made.to(tensor.device)  # the mesh's, unless FSDP2 offloads it


def whole(tensor: Any) -> Tensor:
    """Returns all values. All ranks of the tensor's mesh must call this."""
    if not is_sharded(tensor):
        return tensor  # type: ignore[no-any-return]
    device = tensor.device
    mesh = tensor.device_mesh.device_type
    if device.type != mesh:  # NCCL refuses the shards that FSDP2 has offloaded
        tensor = tensor.detach().to(mesh)
    full: Tensor = tensor.full_tensor().to(device)
    return full
