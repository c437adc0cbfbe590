"""Checks what the package assumes of PyTorch.

These assumptions would otherwise fail silently. The first start warns of those
that fail, and the code that relies on one raises `FailedPrecondition`.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from paramo.torch import callers, private
from paramo.torch.messages import warn

# The operators with which PyTorch's clipping computes a norm.
NORMS = "linalg_vector_norm", "_foreach_norm"
# Names that the package only sets or compares, by the file that defines them.
_WORDS = {
    "_dynamo/eval_frame.py": [private.COMPILED],
    "_subclasses/fake_tensor.py": ["FakeTensor"],
    "distributed/optim/apply_optimizer_in_backward.py": [private.IN_BACKWARD],
    "distributed/utils.py": ["named_parameters"],
    "nn/parallel/distributed.py": [
        private.DDP_IGNORED,
        "named_parameters",
        "self._post_forward(",
    ],
    "optim/lr_scheduler.py": [private.STEP_REPORTS, private.HAS_STEPPED],
}


@functools.cache
def check_release() -> None:
    """Warns of an untested release, and of each assumption that fails."""
    if not private.IS_TESTED:
        warn(
            f"PyTorch {torch.__version__} is newer than the releases that "
            "Paramo was tested with, so Paramo turns off its shortcuts, and "
            "each call of a table pulls its own rows. For full speed, upgrade "
            "Paramo or install PyTorch "
            + ".".join(map(str, private.NEWEST_TESTED))
        )
    probes = check_tensors, check_loading, check_clipping, check_scaler
    for check in private.check_names, check_words, *probes:
        try:
            check()
        except Exception as error:
            warn(f"{check.__name__} has failed: {error}")


@functools.cache
def check_words() -> None:
    """Skips an installation without source files."""
    root = Path(torch.__file__).parent
    for name, words in _WORDS.items() if (root / "hub.py").exists() else ():
        text = (root / name).read_text("utf-8")
        if gone := [word for word in words if word not in text]:
            raise private.unsupported(f"{name} does not use {gone[0]}")


@functools.cache
def check_tensors() -> None:
    """Checks that a write to a tensor and its hooks can be seen. Otherwise a
    changed weight would not be uploaded, and a table's hook would not run."""
    with _probing():
        weights: Any = [nn.Parameter(torch.ones(1)) for _ in range(3)]
        before = private.version(weights[0])
        weights[0].detach().zero_()
        weights[1].register_hook(lambda _: None)
        weights[2].register_post_accumulate_grad_hook(lambda _: None)
    if private.version(weights[0]) == before:
        raise private.unsupported("Paramo cannot see a write to a tensor")
    if private.hooked(weights) != [1, 2]:
        raise private.unsupported("Paramo cannot see the hooks of a tensor")


@functools.cache
def check_loading() -> None:
    """Checks that a module can find its parent's load and that load's errors.
    Otherwise a rejected load would drop its marks."""

    def look(*arguments: Any) -> None:
        call = callers.loading_module(is_under_way=True)
        if call.get("self") is parent and {*call} > {"state_dict", "strict"}:
            arguments[-1].append("found")

    parent = nn.Sequential(nn.Module())
    private.add_load_hook(parent[0], look)
    try:
        parent.load_state_dict({}, strict=False)
    except RuntimeError:
        return
    raise private.unsupported("Paramo cannot recognize load_state_dict")


@functools.cache
def check_clipping() -> None:
    """Checks that PyTorch clips by the norm that a gradient reports. Otherwise
    each rank would clip by its own gradient of a table."""

    class Probe(Tensor):
        @classmethod
        def __torch_function__(
            cls, func: Any, types: Any, args: Any = (), kwargs: Any = None
        ) -> Any:
            with private.without_functions():
                result = func(*args, **(kwargs or {}))
            is_norm = getattr(func, "__name__", "") in NORMS
            if is_norm and callers.clips_gradients():
                return private.tree_map_only(Tensor, lambda x: 4 * x, result)
            return result

    with _probing():
        weight = nn.Parameter(torch.ones(1))
        grad = torch.ones(1)
        weight.grad = grad.as_subclass(Probe)
        nn.utils.clip_grad_norm_([weight], 1.0)
    if round(grad.item(), 2) != 1 / 4:
        raise private.unsupported(
            "Paramo cannot recognize clip_grad_norm_, so the ranks would clip "
            "by different norms"
        )


@functools.cache
def check_scaler() -> None:
    """Checks that `GradScaler` can be told of another rank's overflow.
    Otherwise the ranks would use different scales."""

    def step() -> None:
        if getattr(optimizer, "found_inf", None) is not None:
            if found := callers.scaler_in_step():
                private.mark_overflow(*found)

    with _probing(), contextlib.suppress(AttributeError, KeyError):
        weight = nn.Parameter(torch.ones((), dtype=torch.float32))
        weight.grad = torch.ones_like(weight)
        # A real optimizer would run the program's global step hooks.
        optimizer: Any = type("Probe", (), {private.HANDLES_SCALING: True})()
        optimizer.param_groups = [{"params": [weight]}]
        optimizer.step = step
        scaler = torch.amp.GradScaler("cpu", init_scale=4.0)
        scaler.scale(weight)
        scaler.step(optimizer)
        scaler.update()
        if scaler.get_scale() == 2:
            return
    raise private.unsupported(
        "Paramo cannot tell GradScaler of another rank's overflow, so the "
        "ranks would use different scales"
    )


@functools.cache
def check_state_functions(module: Any) -> None:
    """Takes `torch.distributed.checkpoint.state_dict`. If its functions were
    not recognized, a checkpoint would have other keys, or count a step."""
    for name in ("get_state_dict", *callers.STATE_SETTERS):
        function = inspect.unwrap(getattr(module, name))
        arguments = inspect.signature(function).parameters
        if function.__globals__["__name__"] != module.__name__ or (
            name.startswith("set_") and "optim_state_dict" not in arguments
        ):
            raise private.unsupported(f"Paramo cannot recognize {name}")


@contextlib.contextmanager
def _probing() -> Iterator[None]:
    with torch.device("cpu"), torch.inference_mode(False):
        yield
