"""Deletes the snapshots of the checkpoints that a program no longer keeps."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import torch
from torch import Tensor

from paramo.errors import NotFound
from paramo.snapshot import Location, SnapshotStore
from paramo.torch.messages import invalid
from paramo.torch.table.checkpoints import snapshots
from paramo.torch.table.checkpoints.checkpoint_files import open_checkpoint

# Larger entries hold rows or moments, and no reference.
_REFERENCE_BYTES_MAX = 1 << 16


def prune_snapshots(name: str, url: Location, keep: Iterable[Any]) -> list[str]:
    """Deletes the snapshots of a model's checkpoints, except those of `keep`.

    It needs no cluster, so call it on one rank or in another process. These
    snapshots also stay: pinned ones, those of other models and of other
    clusters, and those newer than all of `keep`, whose checkpoints may still be
    being written. An empty `keep` therefore deletes nothing.

    Args:
        name: of the model, as given to `distribute`.
        url: the tables' `snapshots`.
        keep: the complete checkpoints that must stay loadable. Each is the path
            of a file or a directory, or the loaded state itself.

    Returns:
        The names of the deleted snapshots.

    Raises:
        NotFound: a checkpoint, or one of its snapshots, does not exist.
        InvalidArgument: a checkpoint cannot be read, or has no snapshot of this
            model. Nothing is deleted after either error.
    """
    if isinstance(keep, str | os.PathLike | Mapping):
        keep = [keep]
    pattern = snapshots.name_pattern(name)
    needed = set()
    for checkpoint in keep:
        if not (found := _snapshots_of(checkpoint, pattern)):
            is_path = isinstance(checkpoint, str | os.PathLike)
            raise invalid(
                f"{checkpoint if is_path else 'a state'} refers to no snapshot "
                f"of model {name!r}",
                "pass the model's name, and only its own, complete checkpoints."
                " Give each model a directory of its own",
            )
        needed |= found
    if not needed:
        return []
    store = SnapshotStore(url)
    listed = [x for x in store.list() if re.fullmatch(pattern, x.name)]
    if not (kept := [x for x in listed if x.name in needed]):
        raise NotFound(
            f"{store.url} has no snapshot {min(needed)}",
            action="prune snapshots",
            hint="pass the URL that the tables have as snapshots=",
        )
    clusters = {x.cluster for x in kept}
    newest = max(x.created for x in kept)
    deleted = [
        x.name
        for x in listed
        if x.name not in needed
        and x.cluster in clusters
        and x.created < newest
        and not x.pinned
    ]
    for snapshot in deleted:
        with contextlib.suppress(NotFound):  # another rank was faster
            store.delete(snapshot)
    return deleted


def _snapshots_of(checkpoint: Any, pattern: str) -> set[str]:
    entries = open_checkpoint(checkpoint).values()
    values = (x.read() for x in entries if x.dtype in (None, torch.uint8))
    texts = (x.decode("latin-1") for value in values for x in _bytes_in(value))
    return {name for text in texts for name in re.findall(pattern, text)}


def _bytes_in(value: Any) -> Iterator[bytes]:
    """A reference is a tensor or a tuple of bytes, which may be in a tuple."""
    if isinstance(value, Tensor):
        if value.dtype is torch.uint8 and value.numel() < _REFERENCE_BYTES_MAX:
            yield value.cpu().numpy().tobytes()
    elif isinstance(value, list | tuple):
        if all(isinstance(x, int) and 0 <= x < 256 for x in value):
            yield bytes(value)
        else:
            for item in value:
                yield from _bytes_in(item)
