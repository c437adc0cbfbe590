"""Identifies a table module's caller.

PyTorch has no hook for these cases:
- An optimizer that `distribute` has not wrapped must not step a table.
- DDP must not reduce or broadcast a table that the program built itself.
- `torch.distributed.checkpoint` needs other keys than a direct `state_dict`.
- That package drops saved entries of an optimizer; see run/given_state.py.
- With dense="external", the ranks must clip by one norm and keep one loss
  scale, and Accelerate must not read and load the tables' moments.
- TorchRec's wrappers may be built after `distribute`.
- An optimizer does not know its scheduler, which a program may load itself.
- Lightning must not take the optimizers for ones that refuse `unscale_`.
- DDP's constructor needs a parameter that nothing else may see.
- A module cannot tell which parent module is loading a state.
- A compiled graph and its guards read the same attribute of a deferred output.
- A framework's trainer resumes before it puts the model in training mode.
- A warning shows the program's own line.
- Some functions of `nn.init` consist of several operators.
"""

import inspect
import sys
import traceback
from collections.abc import Container, Iterator
from types import FrameType
from typing import Any

import torch
from torch import nn
from torch.optim.lr_scheduler import LRScheduler

from paramo.instances import instances_of

CHECKPOINT = "torch.distributed.checkpoint."
REDUCERS = ("torch.nn.parallel.", "torch.distributed.")
BROADCASTER = "torch.distributed.utils."  # copies DDP's parameters from rank 0
_CLIPPING = "torch.nn.utils.clip_grad."
STATE_SETTERS = ("set_state_dict", "set_optimizer_state_dict")
_LIGHTNING = ("lightning.", "lightning_fabric.", "pytorch_lightning.")
_TRAINING_CALLS = {
    "lightning.pytorch.trainer.trainer": "fit",
    "pytorch_lightning.trainer.trainer": "fit",
    "transformers.trainer": "train",
}
_LISTINGS = ("parameters", "named_parameters")
_NOT_THE_PROGRAM = {"paramo", "torch", *sys.stdlib_module_names}


def lister() -> str:
    """Returns the module that is running `parameters()`, or ""."""
    frame = _consumer()
    return "" if frame is None else _module(frame)


def in_distributed_checkpoint() -> bool:
    """Inspects the stack only in a program that has imported that package."""
    return CHECKPOINT[:-1] in sys.modules and is_within(CHECKPOINT[:-1])


def arguments_of(module: str, *functions: str) -> dict[str, Any]:
    """Returns the variables of the innermost running call of one of a module's
    functions, or {}. Callers read only public arguments."""
    for frame in _stack() if module in sys.modules else ():
        if frame.f_code.co_name in functions and _module(frame) == f"{module}.":
            return frame.f_locals
    return {}


def state_setter() -> dict[str, Any]:
    """Returns the arguments of PyTorch's running `set_state_dict`, or {}."""
    return arguments_of(f"{CHECKPOINT}state_dict", *STATE_SETTERS)


def loading_module(is_under_way: bool) -> dict[str, Any]:
    """Returns the arguments of the `load_state_dict` that is under way, or else
    as "self" the module that `set_state_dict` loads after the optimizers."""
    if is_under_way:
        return arguments_of(nn.Module.__module__, "load_state_dict")
    if (call := state_setter()).get("model_state_dict"):
        if call["model"].load_state_dict.__module__ == nn.Module.__module__:
            return {"self": call["model"]}
    return {}


def is_within(package: str) -> bool:
    """Whether a function of this package is among the callers."""
    return any(_module(frame).startswith(f"{package}.") for frame in _stack())


def objects_within(package: str) -> list[Any]:
    """Returns those of this package's methods that are among the callers."""
    frames = (x for x in _stack() if _module(x).startswith(f"{package}."))
    return [frame.f_locals.get("self") for frame in frames]


def clips_gradients() -> bool:
    return any(_module(frame) == _CLIPPING for frame in _stack())


def is_lightning() -> bool:
    """Whether the nearest caller outside this package is Lightning."""
    names = (x for x in map(_module, _stack()) if not x.startswith("paramo."))
    return next(names, "").startswith(_LIGHTNING)


def framework_trains() -> bool:
    """Whether the training method of a framework's `Trainer` is running."""
    return any(arguments_of(*call) for call in _TRAINING_CALLS.items())


def scaler_in_step() -> tuple[Any, Any] | None:
    """Returns the `GradScaler` whose `step` is running, and its optimizer."""
    call = arguments_of(torch.amp.GradScaler.__module__, "step")
    return (call["self"], call["optimizer"]) if call else None


def stepping_optimizer() -> torch.optim.Optimizer | None:
    """Returns the innermost optimizer whose `step` is running."""
    return arguments_of("torch.optim.optimizer", "wrapper").get("self")


def warning_frames() -> tuple[FrameType, FrameType] | None:
    """For `messages.warn`. Returns its caller's frame and the program's
    innermost frame, or None in the compiler or on a thread of Paramo."""
    if torch.compiler.is_dynamo_compiling():
        return None
    caller = sys._getframe(2)
    for frame, _ in traceback.walk_stack(caller):
        if _module(frame).partition(".")[0] not in _NOT_THE_PROGRAM:
            return caller, frame
    return None


def _consumer() -> FrameType | None:
    listing = False
    for frame in _stack():
        name = frame.f_code.co_name
        if name in _LISTINGS:
            listing = True
        elif listing and name != "<genexpr>":
            return frame
    return None


def running_initializer(
    names: Container[str],
) -> tuple[str, dict[str, Any]] | None:
    """Returns the name and the arguments of such a function of `nn.init`."""
    for frame in _stack():
        name = frame.f_code.co_name
        if name in names and frame.f_globals is vars(torch.nn.init):
            return name, frame.f_locals
    return None


def _stack() -> Iterator[FrameType]:
    """Yields the frames outside this module, innermost first."""
    if torch.compiler.is_dynamo_compiling():
        return
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_globals is not globals():
            yield frame
        frame = frame.f_back


def _module(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}."


def schedulers_of(group: dict[str, Any]) -> list[LRScheduler]:
    """Searches the heap for those of a parameter group. A framework may have
    wrapped the optimizer, but it shares the groups."""
    return [
        scheduler
        for scheduler in instances_of(LRScheduler)
        if (optimizer := getattr(scheduler, "optimizer", None))
        and any(x is group for x in optimizer.param_groups)
    ]
