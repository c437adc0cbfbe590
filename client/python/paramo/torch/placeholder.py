"""The parameter that represents a table in a model."""

import re
from typing import Any

from torch import nn

from paramo.torch import callers
from paramo.torch.messages import warn

_VALUE_ATTRIBUTES = frozenset(("data", "T", "mT", "H", "mH", "real"))
_METADATA = re.compile(
    r"(is|new|register)_\w+|\w+_like|__(repr|format|dir|len|hash)__|dim"
    r"|ndimension|size|numel|nelement|element_size|stride|storage_offset"
    r"|data_ptr|get_device|requires_grad_|retain_grad")


class Placeholder(nn.Parameter):
    """Carries `grad` and `requires_grad`, and warns when its value is used."""

    @classmethod
    def __torch_function__(cls, func: Any, types: Any, args: Any = (),
                           kwargs: Any = None) -> Any:
        name = func.__name__
        if (func.__self__.__name__ in _VALUE_ATTRIBUTES
                if name in ("__get__", "__set__")
                else not _METADATA.fullmatch(name)
                ) and callers.program_uses_tensor():
            warn("an embedding's parameter is a placeholder, so reading or "
                 "writing it does not reach the rows; use state_dict, "
                 "load_state_dict, init=, or a penalty on the output")
        return nn.Parameter.__torch_function__(func, types, args, kwargs or {})
