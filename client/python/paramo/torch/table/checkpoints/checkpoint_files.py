"""Reads the entries of a checkpoint, in the formats that programs save."""

from __future__ import annotations

import functools
import importlib
import os
import pickle
import warnings
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import torch
from torch import Tensor

from paramo.errors import NotFound
from paramo.torch.messages import invalid
from paramo.torch.table.checkpoints import templates

_SUFFIXES = ".pt", ".pth", ".bin", ".ckpt", ".safetensors"
_UNREADABLE = (
    pickle.UnpicklingError,
    RuntimeError,
    EOFError,
    OSError,
    ValueError,
)


class Entry(NamedTuple):
    """Describes one value of a checkpoint.

    Attributes:
        dtype: None unless the value is known to be a tensor.
        read: returns the value, which may stay on disk until this call.
    """

    dtype: torch.dtype | None
    read: Callable[[], Any]


def open_checkpoint(checkpoint: Any) -> dict[str, Entry]:
    """Returns the entries by their paths, whose parts are joined with dots.

    Args:
        checkpoint: nested state dicts, or the path of a file of `torch.save` or
            safetensors, of a distributed checkpoint, or of a directory of such
            files. Files are read with `weights_only`, so they run no code.

    Raises:
        NotFound: the path does not exist.
        InvalidArgument: the file has another format, or is damaged.
    """
    if not isinstance(checkpoint, str | os.PathLike):
        return dict(_flatten("", checkpoint))
    path = Path(checkpoint).expanduser()
    if not path.exists():
        raise NotFound(
            f"there is no checkpoint at {path}",
            action="read a checkpoint",
            hint="pass a local path, or the state dict itself",
        )
    if (path / ".metadata").exists():
        return _open_distributed(path)
    if path.is_dir():
        return dict(_open_directory(path))
    try:
        return dict(_flatten("", _read_file(path)))
    except _UNREADABLE as error:
        raise invalid(
            f"{path} cannot be read safely: {str(error).splitlines()[0]:.200}",
            "if the file is intact, load it yourself and pass the state dict",
        ) from error


def _open_directory(path: Path) -> Iterator[tuple[str, Entry]]:
    """Leaves out the pickled arguments that a trainer saves in the folder."""
    for file in sorted(x for x in path.iterdir() if x.suffix in _SUFFIXES):
        try:
            state = _read_file(file)
        except _UNREADABLE:
            continue
        # The shards of a large model have one namespace.
        yield from _flatten(file.stem.split("-0")[0] + ".", state)


def _read_file(path: Path) -> Any:
    if path.suffix == ".safetensors":
        import safetensors.torch

        try:
            return safetensors.torch.load_file(path)
        except safetensors.SafetensorError as error:
            raise ValueError(str(error)) from error
    return torch.load(path, map_location="cpu", weights_only=True, mmap=True)


def _flatten(prefix: str, state: Any) -> Iterator[tuple[str, Entry]]:
    is_list = isinstance(state, list | tuple) and any(
        isinstance(x, Mapping) for x in state[:8]
    )
    if not (is_list or isinstance(state, Mapping)):
        dtype = state.dtype if isinstance(state, Tensor) else None
        yield prefix[:-1], Entry(dtype, lambda: state)
        return
    for key, value in enumerate(state) if is_list else state.items():
        yield from _flatten(f"{prefix}{key}.", value)


def _open_distributed(path: Path) -> dict[str, Entry]:
    dcp: Any = importlib.import_module("torch.distributed.checkpoint")

    def read(name: str, saved: Any) -> Any:
        state = {name: templates.allocate(saved)}
        planner = dcp.DefaultLoadPlanner(
            flatten_state_dict=False, flatten_sharded_tensors=False
        )
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            dcp.load(
                state, storage_reader=reader, planner=planner, no_dist=True
            )
        return state[name]

    reader = dcp.FileSystemReader(path)
    return {
        name: Entry(
            saved.properties.dtype if hasattr(saved, "properties") else None,
            functools.partial(read, name, saved),
        )
        for name, saved in reader.read_metadata().state_dict_metadata.items()
    }
