"""Identifies the code that lists or uses a table's parameter.

PyTorch has no hook for either. Only known library code is exempt from a
warning, so an unknown caller causes an extra warning and never a missed one.
"""

import inspect
import itertools
from collections.abc import Iterator
from types import FrameType

import torch
from torch import nn

_REDUCERS = ("torch.nn.parallel.", "torch.distributed.")
_CLIPPING = "torch.nn.utils.clip_grad."
_LIBRARIES = (*_REDUCERS, _CLIPPING, "paramo.torch.", "torch._", "torch.amp.",
              "torch.fx.", "torch.nn.modules.module.", "torch.nn.parameter.",
              "torch.optim.")
_DISPATCHERS = ("torch._tensor.", "torch.overrides.",
                "torch.distributed.distributed_c10d.",
                "torch.distributed.c10d_logger.")
_LISTINGS = ("parameters", "named_parameters")


def program_lists_parameters() -> bool:
    """Whether a running `parameters()` call can lead to freezing or clipping.

    A generator expression counts as part of its consumer, so that a filter in
    an optimizer's arguments is exempt.
    """
    frame = _consumer()
    return frame is not None and (
        frame.f_code is nn.Module.requires_grad_.__code__
        or _module(frame) == _CLIPPING or not _is_library(frame))


def reducer_lists_parameters() -> bool:
    """Whether DDP or a similar wrapper is running `parameters()`."""
    frame = _consumer()
    return frame is not None and _module(frame).startswith(_REDUCERS)


def program_uses_tensor() -> bool:
    """Whether the running `__torch_function__` has an unknown caller."""
    for frame in _stack():
        if not (frame.f_code.co_name == "__torch_function__"
                or _module(frame).startswith(_DISPATCHERS)):
            return not _is_library(frame)
    return False


def program_uses_attribute() -> bool:
    """Whether the running property has an unknown caller."""
    return any(not _is_library(frame)
               for frame in itertools.islice(_stack(), 1, 2))


def _consumer() -> FrameType | None:
    listing = False
    for frame in _stack():
        name = frame.f_code.co_name
        if name in _LISTINGS:
            listing = True
        elif listing and name != "<genexpr>":
            return frame
    return None


def _stack() -> Iterator[FrameType]:
    """Yields the frames outside this module, innermost first."""
    if getattr(torch.compiler, "is_dynamo_compiling", bool)():  # 2.3 or later
        return
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_globals is not globals():
            yield frame
        frame = frame.f_back


def _module(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}."


def _is_library(frame: FrameType) -> bool:
    module = _module(frame)
    # swa_utils averages the parameters' values.
    return module.startswith(_LIBRARIES) and module != "torch.optim.swa_utils."
