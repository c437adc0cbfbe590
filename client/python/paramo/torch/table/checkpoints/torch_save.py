"""Makes `torch.save` refuse a state before it empties the last checkpoint."""

import contextlib
import functools
from typing import Any

import torch

from paramo.torch import private
from paramo.torch.table.checkpoints import saved_rows
from paramo.torch.tensor.patching import once, replace_everywhere


@once
def wrap() -> None:
    plain = torch.save

    @functools.wraps(plain)
    def save(obj: Any, *args: Any, **kwargs: Any) -> Any:
        with contextlib.suppress(RecursionError):  # pickle allows a cycle
            saved_rows.check_usable(entries := private.tree_leaves(obj))
            saved_rows.check_run_is_whole(entries)
        return plain(obj, *args, **kwargs)

    replace_everywhere("save", plain, save)
