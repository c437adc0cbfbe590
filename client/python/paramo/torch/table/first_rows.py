"""Tells the user what a table that `distribute` creates starts from."""

from __future__ import annotations

import dataclasses

from paramo.rules import Initializer
from paramo.torch.messages import say, warn
from paramo.torch.table.meta_init import Start

_OPTION = 'table_options={"init": paramo.Normal(std)}'


def announce(
    path: str, start: Start | None, notice: str | None, stored: Initializer
) -> None:
    """Describes a table that has no rows yet.

    Args:
        start: that of a meta embedding without the option "init".
        notice: a further line to print.
        stored: the table's initializer.
    """
    if notice:
        say(notice)
    if start is None:
        return
    rows = f"the rows of {path or 'the model'!r} start from {_text(stored)}"
    if _text(stored) != _text(start.initializer):
        say(f"{rows}, because its table already had that initializer")
    elif start.inexact:
        warn(
            f"{rows}, which does not reproduce the model's initialization, "
            f"because of {start.inexact}. Pass {_OPTION} or another "
            'initializer, and existing="reset" once to replace this table'
        )
    elif start.source:
        say(f"{rows}, as in {start.source}")
    else:
        say(
            f"{rows}, PyTorch's default. If the program initializes this meta "
            f"embedding through `data` or trunc_normal_, pass {_OPTION}"
        )


def _text(initializer: Initializer) -> str:
    numbers = (f"{x:.3g}" for x in dataclasses.astuple(initializer))
    return f"{type(initializer).__name__}({', '.join(numbers)})"
