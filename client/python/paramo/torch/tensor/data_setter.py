"""Makes `tensor.data = value` a use of a deferred or virtual value.

That assignment shares the value's memory and reaches no `__torch_dispatch__`.
Its only operator is a check of the two types, so `register` adds a kernel for
that check. The kernel's dispatch key belongs to tensor subclasses, so
assignments between ordinary tensors do not run it.
"""

from typing import Any

import torch
from torch import Tensor

from paramo.torch.messages import invalid
from paramo.torch.private import DATA_CHECK
from paramo.torch.tensor.deferred import wait_for
from paramo.torch.tensor.patching import once
from paramo.torch.tensor.virtual import Virtual


def _check(target: Tensor, value: Tensor) -> Any:
    if isinstance(value, Virtual) and not isinstance(target, Virtual):
        raise invalid(
            "a table's weight or gradient has no memory that `data` can share",
            "use tensor.data.copy_(value)",
        )
    if isinstance(value, Virtual) and value.device != target.device:
        # A backend outside PyTorch has its own kernel for the check.
        plain = (torch.empty(0, device=x.device) for x in (target, value))
        return DATA_CHECK(*plain)
    wait_for((target, value))
    return DATA_CHECK.decompose(target, value)


@once
def register() -> Any:
    """Returns the library of the kernel, which the cache keeps alive."""
    library = torch.library.Library("aten", "IMPL")
    library.impl(DATA_CHECK.name(), _check, "PythonTLSSnapshot")
    return library
