"""Refuses a model's state that does not fit, before the load changes anything.

PyTorch itself first copies all entries that fit, and then raises its error.
"""

from collections.abc import Mapping
from typing import Any

from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.table.checkpoints.saved_rows import check_usable
from paramo.torch.table.weight import TableWeight


def check_state(model: nn.Module, state: Any, strict: bool) -> bool:
    """Skips the keys and shapes of modules whose own code may change the state.
    Returns whether the state has a dense parameter that trains.

    Raises:
        RuntimeError: PyTorch would reject the state, with the same words.
        ParamoError: a table would refuse its rows.
    """
    if not isinstance(state, Mapping):
        return False
    check_usable(state.values())
    left = dict(state)
    missing = list[str]()
    errors = list[str]()
    skipped: tuple[str, ...] = ()
    for prefix, module in private.load_order(model):
        edits_state, edits_result = private.customizes_load(module)
        skipped += (prefix,) * edits_state
        strict = strict and not edits_result
        is_final = not prefix.startswith(skipped)
        if check_tables := getattr(type(module), "_check_loaded_tables", None):
            missing += check_tables(module, left, prefix, is_final)
        for held, name in private.saved_tensors(module) if is_final else ():
            key = prefix + name
            own = held[name]
            if own is None or isinstance(own, TableWeight):
                continue
            if key not in left and name != "num_batches_tracked":
                missing.append(key)
            if _has_other_shape(given := left.pop(key, None), own):
                errors.append(
                    f"size mismatch for {key}: copying a param with shape "
                    f"{given.shape} from checkpoint, the shape in current "
                    f"model is {own.shape}."
                )
    for kind, keys in ("Unexpected", left), ("Missing", missing):
        quoted = ", ".join(f'"{x}"' for x in keys if not x.startswith(skipped))
        if strict and quoted:
            errors.insert(0, f"{kind} key(s) in state_dict: {quoted}. ")
    if errors:
        head = f"Error(s) in loading state_dict for {type(model).__name__}:"
        raise RuntimeError("\n\t".join([head, *errors]))
    return any(
        key in state and p.requires_grad and type(p) is not TableWeight
        for key, p in nn.Module.named_parameters(model)
    )


def _has_other_shape(given: Any, own: Tensor) -> bool:
    """PyTorch lets a scalar take a vector, and a lazy parameter any tensor."""
    if not isinstance(given, Tensor) or nn.parameter.is_lazy(own):
        return False
    return given.shape != own.shape and (given.dim(), own.dim()) != (1, 0)
