"""Implements `retain_grad` for the outputs of a shared autograd node.

PyTorch's own hook remembers the index of the output. An edit in place moves the
hook to a node with only one output, where the hook reads beyond the gradients.
"""

from __future__ import annotations

import functools
import weakref
from typing import Any

import torch
from torch import Tensor

outputs = weakref.WeakValueDictionary[int, Any]()  # by their ids


@torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
def renew_hooks() -> None:
    """Makes each output's hook the last one of the output's present node.

    Call this before each backward pass.
    """
    for ref in outputs.valuerefs():
        if (output := ref()) is not None and not output.is_leaf:
            if handle := vars(output).get("_retaining"):
                handle.remove()
            hook = functools.partial(_accumulate, ref)
            output._retaining = output.register_hook(hook)


def _accumulate(ref: weakref.ref[Any], grad: Tensor) -> None:
    if (output := ref()) is not None:
        earlier = output.grad
        output.grad = grad.clone() if earlier is None else earlier + grad
