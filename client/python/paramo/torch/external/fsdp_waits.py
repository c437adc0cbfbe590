"""Times the collectives of FSDP2, in which a rank waits for its peers."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch import nn

from paramo.torch import private
from paramo.torch.external.peer_waits import PeerWaits


@contextlib.contextmanager
def timing_fsdp(model: nn.Module, waits: PeerWaits) -> Iterator[None]:
    """FSDP2 has no hooks around them, so this wraps its groups' methods. The
    time in a method that PyTorch has renamed counts as compute."""

    def timed(
        method: Callable[..., Any], device: torch.device
    ) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            with waits.on(device):
                return method(*arguments, **options)

        return call

    # Modules that were sharded in one call have the same groups.
    groups = {id(x): x for y in model.modules() for x in private.fsdp_groups(y)}
    with contextlib.ExitStack() as cleanup:
        for group in groups.values():
            device = torch.device(private.fsdp_mesh(group).device_type)
            for name in set(private.FSDP_COLLECTIVES) - vars(group).keys():
                if method := getattr(group, name, None):
                    setattr(group, name, timed(method, device))
                    cleanup.callback(delattr, group, name)
        yield
