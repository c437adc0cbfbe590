"""Warnings and errors of the PyTorch integration."""

import warnings

from paramo.errors import InvalidArgument

RESET_MOMENTS = ("to reset them, call load_state_dict({**optimizer.state_dict()"
                 ', "state": {}}) on the DistributedOptimizer')


class DifferenceWarning(UserWarning):
    """The result can differ from that of plain PyTorch."""


class DenseEmbeddingWarning(UserWarning):
    """A large embedding travels whole at every step."""


def warn(message: str) -> None:
    warnings.warn(message, DifferenceWarning, stacklevel=2)


def invalid(message: str, hint: str) -> InvalidArgument:
    return InvalidArgument(message, action="train with PyTorch", hint=hint)


def warn_resumed(name: str) -> None:
    warn(f"the cluster already has weights for {name!r}, and this run resumes "
         'from them. Pass existing="resume" to confirm, or existing="reset" '
         "to start from the model's weights")


def check_existing(existing: str | None) -> None:
    if existing not in (None, "resume", "reset"):
        raise invalid(f"existing is {existing!r}", 'use "resume" or "reset"')
