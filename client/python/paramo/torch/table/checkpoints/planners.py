"""Sees each state dict that `torch.distributed.checkpoint` saves or loads.

PyTorch has no hook for that, so this module wraps a public method of its two
default planners.
"""

import functools
import sys
from typing import Any

from paramo.torch import assumptions
from paramo.torch.table.checkpoints import templates
from paramo.torch.table.checkpoints.saved_rows import SavedRows
from paramo.torch.tensor.patching import once


def wrap() -> None:
    """Does nothing unless the program has imported that package."""
    module = sys.modules.get("torch.distributed.checkpoint")
    if module is not None and hasattr(module, "DefaultSavePlanner"):
        _wrap_once(module.DefaultSavePlanner, module.DefaultLoadPlanner)
    functions = sys.modules.get("torch.distributed.checkpoint.state_dict")
    if hasattr(functions, "set_state_dict"):
        assumptions.check_state_functions(functions)


@once
def _wrap_once(saver: Any, loader: Any) -> None:
    set_up_save = saver.set_up_planner
    set_up_load = loader.set_up_planner

    @functools.wraps(set_up_save)
    def check(self: Any, state_dict: Any, *args: Any, **kw: Any) -> None:
        SavedRows.check_save(state_dict)
        set_up_save(self, state_dict, *args, **kw)

    @functools.wraps(set_up_load)
    def fit(
        self: Any, state_dict: Any, metadata: Any = None, *args: Any, **kw: Any
    ) -> None:
        templates.fit(state_dict, metadata)
        set_up_load(self, state_dict, metadata, *args, **kw)

    saver.set_up_planner = check
    loader.set_up_planner = fit
