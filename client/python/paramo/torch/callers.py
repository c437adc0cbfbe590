"""Inspects the stack, where a guide needs that and PyTorch has no hook.

deploy/dev/checks/inspections.txt lists each use with its guide and its reason.
"""

import inspect
import sys
from collections.abc import Iterator
from types import FrameType
from typing import Any

import torch
from torch import distributed, nn

_CHECKPOINT = "torch.distributed.checkpoint"
_CLIPPING = "torch.nn.utils.clip_grad."
STATE_SETTERS = ("set_state_dict", "set_optimizer_state_dict")
_LIGHTNING = ("lightning.", "lightning_fabric.", "pytorch_lightning.")
# A process that Lightning spawns begins below `fit`.
_TRAINING_CALLS = (
    ("lightning.pytorch.trainer.trainer", "fit", "_fit_impl"),
    ("pytorch_lightning.trainer.trainer", "fit", "_fit_impl"),
    ("transformers.trainer", "train"),
)


def is_within(package: str) -> bool:
    """Whether a function of this package is among the callers. It inspects
    nothing in a program that has not imported the package."""
    frames = _stack() if package in sys.modules else ()
    return any(_module(frame).startswith(f"{package}.") for frame in frames)


def fsdp_shards() -> bool:
    """Inspects the stack only in a program that has a process group."""
    has_group = distributed.is_available() and distributed.is_initialized()
    return has_group and is_within("torch.distributed.fsdp")


def module_of_new_ddp() -> nn.Module | None:
    """Returns the module that DDP's running constructor wraps."""
    ddp = nn.parallel.DistributedDataParallel.__module__
    return _arguments_of(ddp, "__init__").get("module")


def torchrec_shards() -> bool:
    return is_within("torchrec.distributed.model_parallel")


def accelerate_prepares() -> bool:
    """Whether `prepare` is moving an optimizer's state to the device."""
    return bool(_arguments_of("accelerate.optimizer", "__init__"))


def prepared_in_step() -> Any:
    """Returns Accelerate's optimizer whose `step` is running, or None."""
    return _arguments_of("accelerate.optimizer", "step").get("self")


def in_distributed_checkpoint() -> bool:
    return is_within(_CHECKPOINT)


def state_setter() -> dict[str, Any]:
    """Returns the arguments of PyTorch's running `set_state_dict`, or {}."""
    return _arguments_of(f"{_CHECKPOINT}.state_dict", *STATE_SETTERS)


def loading_module(is_under_way: bool) -> dict[str, Any]:
    """Returns the arguments of the `load_state_dict` that is under way, or else
    as "self" the module that `set_state_dict` loads after the optimizers."""
    if is_under_way:
        return _arguments_of(nn.Module.__module__, "load_state_dict")
    if (call := state_setter()).get("model_state_dict"):
        if call["model"].load_state_dict.__module__ == nn.Module.__module__:
            return {"self": call["model"]}
    return {}


def clips_gradients() -> bool:
    return any(_module(frame) == _CLIPPING for frame in _stack())


def is_lightning() -> bool:
    """Whether the nearest caller outside this package is Lightning."""
    names = (x for x in map(_module, _stack()) if not x.startswith("paramo."))
    return next(names, "").startswith(_LIGHTNING)


def framework_trains() -> bool:
    """Whether the training method of a framework's `Trainer` is running."""
    return any(_arguments_of(*call) for call in _TRAINING_CALLS)


def trainer_saves_checkpoint() -> bool:
    """Whether Transformers' `Trainer` saves a state that it may resume from."""
    return bool(_arguments_of("transformers.trainer", "_save_checkpoint"))


def init_edits_its_draw() -> bool:
    """Whether a function of `nn.init` runs that changes the values that it has
    drawn. PyTorch lets no tensor intercept these functions."""
    return bool(_arguments_of(nn.init.__name__, "trunc_normal_", "sparse_"))


def scaler_in_step() -> tuple[Any, Any] | None:
    """Returns the `GradScaler` whose `step` is running, and its optimizer."""
    call = _arguments_of(torch.amp.GradScaler.__module__, "step")
    return (call["self"], call["optimizer"]) if call else None


def stepping_optimizer() -> torch.optim.Optimizer | None:
    """Returns the innermost optimizer whose `step` is running."""
    return _arguments_of("torch.optim.optimizer", "wrapper").get("self")


def _arguments_of(module: str, *functions: str) -> dict[str, Any]:
    """Returns the variables of the innermost running call of one of a module's
    functions, or {}. Callers read only public arguments."""
    for frame in _stack() if module in sys.modules else ():
        if frame.f_code.co_name in functions and _module(frame) == f"{module}.":
            return frame.f_locals
    return {}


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
