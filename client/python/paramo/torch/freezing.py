"""Detects attempts to freeze a module that has no parameters."""

import dis
import functools
import inspect
from types import CodeType

import torch
from torch import nn

from paramo.torch.registry import live_modules


def has_frozen_sibling(module: nn.Module) -> bool:
    return any(not parameter.requires_grad for parent in live_modules()
               if module in parent._modules.values()
               for parameter in parent.parameters())


def caller_sets_requires_grad() -> bool:
    """Called from `named_modules`: inspects the function that iterates.

    PyTorch does not tell a child that its parent is being frozen. The child
    only sees the traversal that `parameters()` makes.
    """
    if getattr(torch.compiler, "is_compiling", bool)():  # PyTorch 2.3 or later
        return False
    frame = inspect.currentframe()
    while frame is not None and (frame := frame.f_back) is not None:
        code = frame.f_code
        if not (code.co_flags & inspect.CO_GENERATOR
                or code.co_name in ("<listcomp>", "<dictcomp>")):
            return _sets_requires_grad(code)
    return False


@functools.lru_cache(maxsize=256)
def _sets_requires_grad(code: CodeType) -> bool:
    return code is not nn.Module.zero_grad.__code__ and any(
        step.argval == "requires_grad_"
        or (step.argval == "requires_grad" and step.opname == "STORE_ATTR")
        for step in dis.get_instructions(code))
