"""Warnings and errors of the PyTorch integration."""

import contextlib
import numbers
import sys
import threading
import warnings
from collections.abc import Iterator
from typing import Any

from paramo.errors import InvalidArgument, NotFound

RESET_MOMENTS = (
    "to reset them, call load_state_dict({**optimizer.state_dict()"
    ', "state": {}}) on the DistributedOptimizer'
)
ADAPT = (
    'pass existing="adapt" to keep what still fits, or existing="reset" '
    "to start anew"
)
OTHER_TABLE = f"{ADAPT}. Give each of several parallel trials its own name="
REPLACED = (
    "use the model and the optimizer of the latest start, or start the trainer "
    "again. A reset replaces the tables of earlier trials, so give each trial "
    "that you keep its own name="
)
RESTORE = "restore the model from a snapshot or with `paramo model resume`"
NEW_RUN = (
    "Pass a new run= to begin a run whose epoch, data position, "
    "schedule and options come from the script"
)
_READ_AHEAD = (
    "the loop reads ahead of optimizer.batches, which then "
    "misplaces the run's position and the end of the epoch"
)
_ORDER = (
    "make batches the outermost wrapper, as in "
    "optimizer.batches(optimizer.prefetch(loader)). For Lightning, give "
    "the loader a __len__"
)

KEEP_DENSE = (
    "To keep an nn.Embedding dense, pass distribute the names of only the "
    'other embeddings as tables=[...], and existing="adapt" if the cluster '
    "already has the model"
)


class DifferenceWarning(UserWarning):
    """The result can differ from that of plain PyTorch."""


class DenseEmbeddingWarning(UserWarning):
    """A large embedding travels whole at every step."""


class DenseTrafficWarning(UserWarning):
    """Large dense layers or buffers travel whole at every step."""


def say(notice: str) -> None:
    print(f"paramo: {notice}", file=sys.stderr)


def warn(message: str, category: type[Warning] = DifferenceWarning) -> None:
    warnings.warn(message, category, stacklevel=2)


def warn_while_failing(message: str) -> None:
    """Prints the message if a warning would replace the program's error."""
    try:
        warn(message)
    except DifferenceWarning:
        say(message)


@contextlib.contextmanager
def notice_after(seconds: float, text: str) -> Iterator[None]:
    """Prints `text` to stderr if the block takes longer than `seconds`."""
    timer = threading.Timer(seconds, print, [text], {"file": sys.stderr})
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def invalid(message: str, hint: str) -> InvalidArgument:
    return InvalidArgument(message, action="train with PyTorch", hint=hint)


def needs_distribute(message: str) -> InvalidArgument:
    return invalid(
        message,
        "train with the result of paramo.torch.distribute(model, optimizer), "
        'with name= and existing="resume" to continue a stored model, and '
        'with dense="external" under DistributedDataParallel. Give a '
        "framework's Trainer that optimizer, or it creates another. If the "
        "table must not train, call requires_grad_(False) on its module",
    )


def rejected_gradient(subject: str, table: str = "") -> InvalidArgument:
    return InvalidArgument(
        f"{subject} holds a NaN or an infinity",
        action="take a step",
        table=table,
        applied="no",
        hint="the step has skipped its batch, and the loop may continue",
    )


def read_ahead_error() -> InvalidArgument:
    return invalid(_READ_AHEAD, _ORDER)


def warn_resumed(name: str) -> None:
    warn(
        f"the cluster already has weights for {name!r}, and this run resumes "
        'from them. Pass existing="resume" to confirm, or existing="reset" '
        "to start from the model's weights"
    )


def check_existing(existing: str | None, *others: str) -> str | None:
    choices = ("resume", "reset", *others)
    if existing not in (None, *choices):
        raise invalid(
            f"existing is {existing!r}",
            "use " + " or ".join(f'"{x}"' for x in choices),
        )
    return existing


def check_count(name: str, value: Any, least: int = 1) -> int:
    if not isinstance(value, numbers.Integral) or int(value) < least:
        raise invalid(f"{name} is {value!r}", f"pass an integer from {least}")
    return int(value)


def table_replaced(name: str) -> NotFound:
    return NotFound(
        f"table {name} was dropped or replaced",
        action="look up rows",
        table=name,
        hint=REPLACED,
    )
