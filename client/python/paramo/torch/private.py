"""The private names of PyTorch that this package needs.

Other modules only override private methods of the classes that they extend,
and name the operators that they intercept. Each name here has a test in
tests/python/pytorch/tables/torch_private_test.py. A name that PyTorch no longer
has raises an error when it is used, and not at the import.

A shortcut that relies on private behaviour must depend on `IS_TESTED`.
"""

from __future__ import annotations

import functools
import importlib
import operator
from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Any, NoReturn

import torch
from torch import Tensor, nn

from paramo.errors import FailedPrecondition

# Raise this after deploy/dev/newest_torch has passed on a new release.
NEWEST_TESTED = 2, 16
_RELEASE = tuple(map(int, torch.__version__.split(".")[:2]))
IS_TESTED = _RELEASE <= NEWEST_TESTED
if _RELEASE < (2, 10):
    raise ImportError(
        f"paramo.torch needs PyTorch 2.10 or later, not {torch.__version__}"
    )


def unsupported(problem: str) -> FailedPrecondition:
    """Returns the error for a release that breaks an assumption."""
    return FailedPrecondition(
        f"in PyTorch {torch.__version__}, {problem}",
        action="use this release of PyTorch",
        hint="upgrade Paramo, or install an earlier PyTorch",
    )


class _Missing(type):
    """Stands for a function, an object or a base class that has gone."""

    _path: str

    def __call__(cls, *_: Any, **__: Any) -> NoReturn:
        raise unsupported(f"{cls._path} is missing")

    def __getattr__(cls, name: str) -> NoReturn:
        if name.startswith("__"):
            raise AttributeError(name)
        cls()


def exists(found: Any) -> bool:
    """Whether PyTorch has what a name of this module refers to."""
    return not isinstance(found, _Missing)


def check_names() -> None:
    """Raises if PyTorch lacks a name for which there is no fallback."""
    optional = _forbid, _allow, _foreach_types, is_profiling
    for found in list(globals().values()):
        if not (exists(found) or found in optional):
            found()


def _find(module: str, path: str) -> Any:
    try:
        found = importlib.import_module(module)
        for name in path.split("."):
            found = getattr(found, name)
    except (ImportError, AttributeError):
        return _Missing(path, (), {"_path": f"{module}.{path}"})
    return found


def _foreach(name: str, plain: Callable[..., Tensor]) -> Any:
    """Returns an operator on lists. On an untested release, the result calls
    `plain` for each tensor."""

    def loop(*args: Any, **kwargs: Any) -> list[Tensor]:
        count = len(args[0])
        lists = (x if isinstance(x, Sequence) else [x] * count for x in args)
        return [plain(*own, **kwargs) for own in zip(*lists, strict=True)]

    return _find("torch", name) if IS_TESTED else loop


if TYPE_CHECKING:
    from torch.utils._python_dispatch import (
        TorchDispatchMode as TorchDispatchMode,
    )
    from torch.utils._pytree import tree_flatten as tree_flatten
    from torch.utils._pytree import tree_leaves as tree_leaves
    from torch.utils._pytree import tree_map_only as tree_map_only
else:
    TorchDispatchMode = _find(
        "torch.utils._python_dispatch", "TorchDispatchMode"
    )
    tree_flatten = _find("torch.utils._pytree", "tree_flatten")
    tree_leaves = _find("torch.utils._pytree", "tree_leaves")
    tree_map_only = _find("torch.utils._pytree", "tree_map_only")

FakeTensor = _find("torch._subclasses", "FakeTensor")

PlainTensor: Any = Tensor  # has the `grad` and `data` that subclasses override
no_torch_function = _find("torch._C", "_disabled_torch_function_impl")
without_functions = _find("torch._C", "DisableTorchFunctionSubclass")
without_dispatch = _find("torch._C", "_DisableTorchDispatch")
make_subclass = _find("torch", "Tensor._make_subclass")
make_wrapper_subclass = _find("torch", "Tensor._make_wrapper_subclass")
# Unlike swap_tensors, it allows the weak references of optimizers.
swap_impl = _find("torch._C", "_swap_tensor_impl")
# The only operator that `tensor.data = value` calls.
DATA_CHECK = _find(
    "torch", "ops.aten._has_compatible_shallow_copy_type.default"
)
foreach_add = _foreach("_foreach_add", torch.add)
foreach_copy = _foreach("_foreach_copy_", Tensor.copy_)
foreach_mul = _foreach("_foreach_mul_", Tensor.mul_)
foreach_norm = _foreach("_foreach_norm", torch.linalg.vector_norm)
_foreach_types = _find("torch.utils._foreach_utils", "_foreach_supported_types")
custom_backend = _find("torch._C", "_get_privateuse1_backend_name")
is_profiling = _find("torch._C", "_autograd._profiler_enabled")
# The result is false outside `torch.jit.trace`, which PyTorch is removing.
tracing_state = _find("torch._C", "_get_tracing_state")
if not IS_TESTED:
    tracing_state = getattr(torch.jit, "is_tracing", lambda: False)
_storage_users = _find("torch._C", "_storage_Use_Count")
_forbid = _find("torch._C", "_set_storage_data_ptr_access_error_msg")
_allow = _find("torch._C", "_clear_storage_data_ptr_access_error_msg")
FORBIDS_ACCESS = exists(_forbid) and exists(_allow)

backward_pass_id = _find("torch._C", "_current_graph_task_id")
after_backward = _find(
    "torch.autograd", "Variable._execution_engine.queue_callback"
)
backward_keeps_graph = _find(
    "torch._C", "_autograd._get_current_graph_task_keep_graph"
)
# Returns False within `torch.autograd.grad`.
is_plain_backward = _find("torch.autograd", "_is_checkpoint_valid")
_will_execute = _find("torch._C", "_will_engine_execute_node")
_is_batched = _find("torch._C", "_functorch.is_batchedtensor")
_is_legacy_batched = _find("torch._C", "_functorch.is_legacy_batchedtensor")
backward_uses_threads = _find("torch._C", "_is_multithreading_enabled")
# torch.compile runs the function in Python, and compiles those that it calls.
# torch.export rejects the public equivalent.
run_uncompiled = _find("torch._dynamo.decorators", "skip")
if not exists(run_uncompiled):
    run_uncompiled = torch.compiler.disable(recursive=False)

NormBase = _find("torch.nn.modules.batchnorm", "_NormBase")
active_ddp = _find(
    "torch.nn.parallel", "DistributedDataParallel._get_active_ddp_module"
)
ddp_tensors = _find("torch.nn.parallel.distributed", "_find_tensors")
default_store = _find(
    "torch.distributed.distributed_c10d", "_get_default_store"
)
CALL = "_call_impl"  # the method of a module that runs its hooks and `forward`
TENSOR_DICTS = "_parameters", "_buffers"  # of a module
COMPILED = "_orig_mod"  # the child of the result of `torch.compile`
RECOMPUTED = "_checkpoint_wrapped_module"  # the child of `checkpoint_wrapper`
COMPILED_RUNTIME = "torch._functorch._aot_autograd"  # calls a compiled graph
COMPILER = "torch._dynamo.convert_frame"  # traces and compiles a graph
FAKE_TENSORS = "torch._subclasses"  # describes the inputs of a traced graph
DDP_IGNORED = "_ddp_params_and_buffers_to_ignore"
DDP_REDUCED = "_module_parameters"
# The methods of `fsdp_groups` that gather parameters and reduce gradients.
FSDP_COLLECTIVES = (
    "unshard",
    "wait_for_unshard",
    "post_backward",
    "finalize_backward",
)
TRUNCATED_NORMAL = "_no_grad_trunc_normal_"  # of `nn.init`
IN_BACKWARD = "_in_backward_optimizers"  # of a parameter
# GradScaler calls `step` of such an optimizer even for a step that it skips.
HANDLES_SCALING = "_step_supports_amp_scaling"
# A scheduler warns unless `step` has the first mark and sets the second one.
STEP_REPORTS = "_wrapped_by_lr_sched"
HAS_STEPPED = "_opt_called"
PRE_HOOKS = "_optimizer_step_pre_hooks"
POST_HOOKS = "_optimizer_step_post_hooks"
_KNOWN_LOADERS = (
    "paramo.",
    "torch.distributed.fsdp._fully_shard.",
    "torch.nn.modules.batchnorm",
    "torch.nn.modules.module",
)


def version(tensor: Tensor) -> int:
    """Counts the writes to a tensor, except in inference mode or to `data`."""
    return 0 if tensor.is_inference() else tensor._version


def versions(tensors: Collection[Tensor]) -> list[int]:
    """Returns `version` of each tensor, usually without a call for each."""
    try:
        return list(map(operator.attrgetter("_version"), tensors))
    except RuntimeError:  # an inference tensor has none
        return list(map(version, tensors))


def has_aliases(tensor: Tensor) -> bool:
    """Whether another tensor uses the memory of an ordinary tensor."""
    if type(tensor) not in (Tensor, nn.Parameter):
        return False
    storage = tensor.untyped_storage()  # this object counts as one user
    return bool(_storage_users(storage._cdata) > 2)


def base_of(tensor: Tensor) -> Tensor:
    return tensor if tensor._base is None else tensor._base


def run_last(node: Any, number: int) -> None:
    """Makes a backward pass prefer the ordinary nodes that are ready.

    Among such nodes, a higher `number` runs first. Equal numbers would run in
    an order that depends on the timing of autograd's threads.
    """
    if IS_TESTED:
        node._set_sequence_nr(number)


def values_of(tensor: Tensor) -> Tensor:
    """Returns the stored values of a sparse tensor, without coalescing it."""
    return tensor._values() if tensor.is_sparse else tensor


def has_hooks(value: Tensor | nn.Module) -> bool:
    if isinstance(value, Tensor):
        return bool(value._backward_hooks or value._post_accumulate_grad_hooks)
    forward = value._forward_hooks or value._forward_pre_hooks
    return bool(forward or value._backward_hooks)


def hooked(tensors: Sequence[Tensor]) -> list[int]:
    """Returns the indices of those for which `has_hooks` is true."""
    return [
        index
        for index, x in enumerate(tensors)
        if x._backward_hooks or x._post_accumulate_grad_hooks
    ]


def is_wanted(node: Any) -> bool:
    """Whether the running backward pass needs the gradient of a leaf's node."""
    try:
        return bool(_will_execute(node))
    except RuntimeError:  # `autograd.grad` returns this gradient
        return True


def wrap_backward(wrapper: Any) -> None:
    """Sends each backward pass to `wrapper(run, *arguments_of_run)`."""
    names = vars(torch.autograd)
    name = "_engine_run_backward"
    names[name] = functools.partial(wrapper, names[name])


def skipping_none(hook: Any) -> Any:
    """Returns a tensor hook that calls `hook` only if there is a gradient.

    The hooks of `register_multi_grad_hook` count their calls, and accept None.
    """
    name = getattr(hook, "__qualname__", "")
    if name.startswith("register_multi_grad_hook.") and "inner_hook" in name:
        return hook
    return lambda grad: None if grad is None else hook(grad)


def is_batched(tensor: Tensor) -> bool:
    """Whether `vmap` or `is_grads_batched` hides one of its dimensions."""
    return bool(_is_batched(tensor) or _is_legacy_batched(tensor))


def chained_schedulers(scheduler: Any) -> Sequence[Any]:
    """Returns the members of a `ChainedScheduler`, and nothing for any other
    object or if it cannot find them."""
    if isinstance(scheduler, torch.optim.lr_scheduler.ChainedScheduler):
        return getattr(scheduler, "_schedulers", ())
    return ()


def allow_foreach(kind: type) -> None:
    """Lets clipping use `foreach` operators on lists with this subclass."""
    if IS_TESTED and kind not in _foreach_types:
        _foreach_types.append(kind)


def saved_tensors(module: nn.Module) -> list[tuple[Any, str]]:
    """Returns the dict and the key of each tensor in a module's own state."""
    return [
        (held, key)
        for held in (module._parameters, module._buffers)
        for key in held.keys()  # a scripted module's are not iterable
        if key not in module._non_persistent_buffers_set
    ]


def local_shard(tensor: Tensor) -> Tensor:
    """Returns a `DTensor`'s own values without running an operator, and any
    other tensor itself."""
    return getattr(tensor, "_local_tensor", tensor)


def fsdp_groups(module: Any) -> list[Any]:
    """Returns the parameter groups that `fully_shard` has given a module."""
    if not hasattr(module, "_get_fsdp_state"):
        return []
    state = module._get_fsdp_state()
    groups = getattr(state, "_fsdp_param_groups", None)
    if groups is None:  # earlier releases have at most one
        groups = filter(None, [state._fsdp_param_group])
    return list(groups)


def fsdp_mesh(group: Any) -> Any:
    """Returns the one over which one of `fsdp_groups` averages gradients."""
    return group.mesh_info.mesh


def fsdp_dtype(module: Any) -> torch.dtype | None:
    """Returns the type to which a module of `fully_shard` casts parameters."""
    dtype: torch.dtype | None = module._get_fsdp_state()._mp_policy.param_dtype
    return dtype


def default_timeout() -> float:
    """Returns the default process group's in seconds, or 0 if it is unknown."""
    group: Any = torch.distributed.group.WORLD
    try:
        backend = group._get_backend(group._device_types[0])
        return float(backend.options._timeout.total_seconds())
    except (AttributeError, IndexError, RuntimeError):
        return 0.0


def gloo_group(
    store: Any, rank: int, size: int, devices: list[Any], timeout: Any
) -> Any:
    """Connects a `ProcessGroupGloo` through these of Gloo's devices."""
    gloo: Any = torch.distributed.ProcessGroupGloo
    options = gloo._Options()
    options._devices = devices
    options._timeout = timeout
    return gloo(store, rank, size, options)


def collectives_of(group: Any) -> int | None:
    """Counts a process group's calls so far, if its backend does."""
    try:
        return int(group._get_sequence_number_for_group())
    except (AttributeError, RuntimeError):
        return None


def is_joining(ddp: Any) -> bool:
    """Whether a DDP module, if there is one, runs in a `join` block."""
    return ddp is not None and bool(ddp._join_config.enable)


def watch_ddp_outputs(function: Any) -> None:
    """Calls `function(ddp, output)` before DDP looks for unused parameters."""
    kind: Any = nn.parallel.DistributedDataParallel
    search = _find(kind.__module__, "DistributedDataParallel._post_forward")

    def post_forward(ddp: Any, output: Any) -> Any:
        if ddp.find_unused_parameters:
            function(ddp, output)
        return search(ddp, output)

    kind._post_forward = run_uncompiled(post_forward)


def mark_overflow(scaler: Any, optimizer: Any) -> None:
    """Makes the next `update` of a `GradScaler` lower its scale."""
    state = scaler._per_optimizer_states[id(optimizer)]
    for found in state["found_inf_per_device"].values():
        found.fill_(1)


def add_save_hook(module: nn.Module, hook: Any) -> Any:
    """Registers a hook after `state_dict`, whose last argument is the module's
    metadata. Returns its handle."""
    own: Any = nn.Module  # a scripted module blocks this method
    return own.register_state_dict_post_hook(module, hook)


def load_order(module: Any, prefix: str = "") -> list[tuple[str, Any]]:
    """Returns all prefixes and modules, which `named_modules` may hide."""
    held = [x for x in module._modules.items() if x[1] is not None]
    below = (x for k, child in held for x in load_order(child, f"{prefix}{k}."))
    return [(prefix, module), *below]


def customizes_load(module: Any) -> tuple[bool, bool]:
    """Returns whether unknown code may change the state that a module loads,
    and whether such code may change the lists of incompatible keys."""

    def are_known(*functions: Any) -> bool:
        # In a copied module, a hook's wrapper no longer has the hook's names.
        plain = (getattr(x, "hook", x) for x in functions)
        names = (str(getattr(x, "__module__", "")) for x in plain)
        return all(x.startswith(_KNOWN_LOADERS) for x in names)

    methods = module._load_from_state_dict, type(module).set_extra_state
    is_plain = are_known(*methods, *module._load_state_dict_pre_hooks.values())
    return (
        not is_plain or None in module._modules.values(),
        not are_known(*module._load_state_dict_post_hooks.values()),
    )


def add_load_hook(module: nn.Module, hook: Any) -> Any:
    """Registers a hook before `load_state_dict`, also on a scripted module. The
    hook gets the state and the module's prefix. Returns its handle."""
    base: Any = nn.Module
    return base._register_load_state_dict_pre_hook(module, hook)


def forbid_access(tensors: Sequence[Tensor], message: str | None) -> None:
    """Makes each request for their memory's address raise. None undoes that.

    It does nothing in a build without CUDA.
    """
    for tensor in tensors if FORBIDS_ACCESS else ():
        storage = tensor.untyped_storage()._cdata
        if message is None:
            _allow(storage)
        else:
            _forbid(storage, message)
