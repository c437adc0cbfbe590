"""Times the collectives of FSDP2, in which a rank waits for its peers."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

from torch import nn

from paramo.step_meter import Phase
from paramo.torch import private


@contextlib.contextmanager
def timing_fsdp(
    model: nn.Module, waiting: Callable[[], Phase]
) -> Iterator[None]:
    """FSDP2 has no hooks around them, so this wraps its groups' methods."""

    def timed(method: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            with waiting():
                return method(*arguments, **options)

        return call

    # Modules that were sharded in one call have the same groups.
    groups = {id(x): x for y in model.modules() for x in private.fsdp_groups(y)}
    with contextlib.ExitStack() as cleanup:
        for group in groups.values():
            for name in set(private.FSDP_COLLECTIVES) - vars(group).keys():
                setattr(group, name, timed(getattr(group, name)))
                cleanup.callback(delattr, group, name)
        yield
