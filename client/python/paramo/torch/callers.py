"""Identifies the code that lists or uses a table's parameter.

PyTorch has no hook for either. Only known library code is exempt from a
warning, so an unknown caller causes an extra warning and never a missed one.
"""

import inspect
from collections.abc import Iterator
from types import FrameType

import torch
from torch import nn

_REDUCERS = ("torch.nn.parallel.", "torch.distributed.")
_LIBRARIES = (*_REDUCERS, "paramo.torch.", "torch.optim.", "torch._dynamo.",
              "torch.nn.modules.module.", "torch.nn.parameter.")
_DISPATCHERS = ("torch._tensor.", "torch.overrides.")
_LISTINGS = ("parameters", "named_parameters")


def program_lists_parameters() -> bool:
    """Whether a running `parameters()` call can lead to freezing or clipping.

    A generator expression counts as part of its consumer, so that a filter in
    an optimizer's arguments is exempt.
    """
    frame = _consumer()
    return frame is not None and (
        frame.f_code is nn.Module.requires_grad_.__code__
        or not _is_library(frame))


def reducer_lists_parameters() -> bool:
    """Whether DDP or a similar wrapper is running `parameters()`."""
    frame = _consumer()
    return frame is not None and _module(frame).startswith(_REDUCERS)


def program_uses_tensor() -> bool:
    """Whether code outside the known libraries invoked `__torch_function__`."""
    frame = next((x for x in _stack() if x.f_code.co_name != "__torch_function__"
                  and not _module(x).startswith(_DISPATCHERS)), None)
    return frame is not None and not _is_library(frame)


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
