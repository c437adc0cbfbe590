"""Tells the user what the new rows of a table start from."""

from __future__ import annotations

import dataclasses
import math

from paramo.rules import Initializer
from paramo.torch.messages import say, warn
from paramo.torch.table.meta_init import Start

_OPTION = 'table_options={"init": paramo.Normal(std)}'
_SCALE_TOLERANCE = 0.1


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


def announce_growth(path: str, start: Start, stored: Initializer) -> None:
    """Describes the rows that a meta embedding without the option "init" adds
    to a table with the initializer `stored`."""
    rows = (
        f"the new rows of {path or 'the model'!r} start from {_text(stored)}, "
        "because a stored table keeps its initializer"
    )
    remedy = f'To change it, pass {_OPTION} and existing="adapt" once'
    if start.inexact:
        warn(f"{rows}, and not from the model's initialization. {remedy}")
    elif start.source and not _is_near(stored, start.initializer):
        own = f"{_text(start.initializer)}, as in {start.source}"
        warn(f"{rows}, and not from {own}. {remedy}")
    else:
        say(f"{rows}. {remedy}")


def _is_near(stored: Initializer, own: Initializer) -> bool:
    """A table may have the scale that was measured on its first rows."""
    pairs = zip(*map(dataclasses.astuple, (stored, own)), strict=False)
    is_close = all(math.isclose(*x, rel_tol=_SCALE_TOLERANCE) for x in pairs)
    return type(stored) is type(own) and is_close


def _text(initializer: Initializer) -> str:
    numbers = (f"{x:.3g}" for x in dataclasses.astuple(initializer))
    return f"{type(initializer).__name__}({', '.join(numbers)})"
