"""Accepts nested tensors as ids, as the modules of torch.nn do."""

from collections.abc import Callable

import torch
from torch import Tensor, nn

from paramo.torch.messages import invalid


def flat(ids: Tensor) -> Tensor:
    """Returns the keys that a module looks up for an input of any layout."""
    if ids.is_nested and ids.layout != torch.jagged:
        ids = ids.contiguous()
    return ids.values() if ids.is_nested else ids


def embed(ids: Tensor, look_up: Callable[[Tensor], Tensor]) -> Tensor:
    """Returns the rows of nested `ids`; `look_up` takes ordinary ones."""
    # PyTorch builds the result, so that it has the nested structure of `ids`.
    positions = ids.clone()
    values = positions.values()
    rows = look_up(values.clone())
    values.copy_(torch.arange(values.numel()).view_as(values))
    return nn.functional.embedding(positions, rows.flatten(end_dim=-2))


def bags(
    ids: Tensor, weights: Tensor | None, include_last_offset: bool
) -> tuple[Tensor, Tensor, Tensor | None]:
    """Returns the keys, offsets and weights of a bag for each component.

    Raises:
        InvalidArgument: the tensors do not hold one list of keys per bag.
    """
    if not (ids.layout == torch.jagged and ids.dim() == 2):
        raise invalid(
            "nested ids of bags need two dimensions and the jagged layout",
            "build them with layout=torch.jagged",
        )
    if weights is not None and not weights.is_nested:
        raise invalid(
            "the ids are nested, but per_sample_weights is not",
            "nest both with the same offsets",
        )
    ids = ids.contiguous()  # removes the gaps that `narrow` leaves
    offsets: Tensor = ids.offsets()  # type: ignore[attr-defined]
    return (
        ids.values(),
        offsets if include_last_offset else offsets[:-1],
        None if weights is None else weights.contiguous().values(),
    )
