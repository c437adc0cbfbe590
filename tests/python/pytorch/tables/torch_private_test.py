"""The behaviour that the package expects of each private name of PyTorch."""

import datetime
import functools
import re
import runpy
import warnings
from pathlib import Path

import pytest

torch = pytest.importorskip("torch")
from support.torchscript import needs_torchscript  # noqa: E402
from torch import distributed, nn  # noqa: E402

from paramo.torch import callers, private  # noqa: E402

PACKAGE = Path(private.__file__).parent


def sgd():
    return torch.optim.SGD([nn.Parameter(torch.ones(1))], lr=1)


def in_backward(read, run=torch.Tensor.backward):
    """Returns the result of `read` during a backward pass."""
    found, x = [], torch.ones(1, requires_grad=True)
    (y := x * 2).register_hook(lambda _: found.append(read()))
    run(y, inputs=x) if run is torch.autograd.grad else run(y)
    return found[0]


class Recording(private.TorchDispatchMode):
    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        self.last = func
        return func(*args, **(kwargs or {}))


class Refusing(torch.Tensor):
    __torch_function__ = private.no_torch_function

    @classmethod
    def __torch_dispatch__(cls, func, types, args=(), kwargs=None):
        raise LookupError(func)


def test_no_other_module_uses_a_private_name():
    """A subclass may still override and call its base class's methods."""
    pattern = re.compile(
        r"\b(torch(\.\w+)*|nn\.modules(\.\w+)*|Tensor|Variable)\._[a-zA-Z]"
        r"|(?<!self)\._(version|base|cdata|\w+_hooks)\b"
        r'|"_(call_impl|opt_called|orig_mod)"'
    )
    assert not [
        f"{path.name}: {found[0]}"
        for path in PACKAGE.rglob("*.py")
        if path.name != "private.py"
        and (found := pattern.search(path.read_text()))
    ]


def test_each_name_has_a_test():
    text = (PACKAGE / "private.py").read_text().split('"""', 2)[2]
    names = re.findall(
        r"^(?:def |    from .* as )?([A-Za-z]\w+)(?::| =|,|\(|$)", text, re.M
    )
    own = Path(__file__).read_text()
    assert len(names) > 30
    names.remove("else")
    assert [x for x in names if f"private.{x}" not in own] == []


def test_this_release_has_all_names():
    missing = {k for k, x in vars(private).items() if not private.exists(x)}
    assert missing <= {"_forbid", "_allow"}  # see FORBIDS_ACCESS
    assert torch.__version__ in private.unsupported("it differs").message


def test_this_release_counts_as_tested():
    assert private.IS_TESTED, f"it is newer than {private.NEWEST_TESTED}"


def test_trees_include_nested_containers():
    tree = {"a": [1, (2.0,)], "b": None}
    assert private.tree_leaves(tree) == [1, 2.0, None]
    assert private.tree_flatten(tree)[0] == [1, 2.0, None]
    assert private.tree_map_only(int, str, tree)["a"] == ["1", (2.0,)]


def test_a_chained_scheduler_has_its_members():
    schedulers = torch.optim.lr_scheduler
    optimizer = torch.optim.SGD([torch.ones(1)], 0.1)
    members = [schedulers.ExponentialLR(optimizer, x) for x in (0.5, 0.9)]
    chained = schedulers.ChainedScheduler(members)
    assert list(private.chained_schedulers(chained)) == members
    assert not private.chained_schedulers(members[0])


def test_a_subclass_shares_memory_and_sees_each_operator():
    plain = torch.ones(2)
    tensor = private.make_subclass(Refusing, plain)
    with pytest.raises(LookupError, match="add"):
        tensor + 1
    plain += 1
    with private.without_dispatch():
        assert (tensor + 1).tolist() == [3, 3]


def test_a_wrapper_has_a_shape_but_no_memory():
    tensor = private.make_wrapper_subclass(Refusing, (2**40, 4))
    assert tensor.shape == (2**40, 4)
    assert private.PlainTensor.grad.__get__(tensor) is None


def test_a_swap_keeps_both_objects():
    first, second = torch.zeros(1), torch.ones(2)
    private.swap_impl(first, second)
    assert (first.tolist(), second.tolist()) == ([1, 1], [0])


def test_assigning_data_calls_one_operator():
    target, value = torch.zeros(1), torch.ones(1)
    assert private.DATA_CHECK(target, value)
    with torch.profiler.profile() as profile:
        assert private.is_profiling()
        target.data = value
    assert not private.is_profiling()
    assert {x.name for x in profile.events()} == {private.DATA_CHECK.name()}


def test_a_mode_sees_operators():
    with Recording() as mode:
        torch.ones(1).neg()
    assert mode.last is torch.ops.aten.neg.default


def test_export_passes_fake_tensors():
    class Asking(nn.Module):
        def forward(self, x):
            return x + isinstance(x, private.FakeTensor)

    exported = torch.export.export(Asking(), (torch.zeros(1),), strict=False)
    assert exported.module()(torch.zeros(1)) == 1


def test_lists_of_tensors_take_one_call():
    ones, targets = [torch.ones(2)], [torch.zeros(2)]
    assert private.foreach_norm(private.foreach_add(ones, targets), 1)[0] == 2
    private.foreach_copy(targets, ones)
    assert targets[0].equal(ones[0])
    private.foreach_mul(targets, 3)
    assert private.foreach_add(targets, ones, alpha=-1)[0][0] == 2


def test_clipping_can_take_a_subclass_in_one_call():
    class Gradient(torch.Tensor):
        __torch_function__ = private.no_torch_function

    weight = nn.Parameter(torch.ones(1))
    weight.grad = torch.ones(1).as_subclass(Gradient)
    private.allow_foreach(Gradient)
    with Recording() as mode:
        nn.utils.clip_grad_norm_([weight], 1)
    assert "foreach_mul" in str(mode.last)


def test_a_wrapper_sees_the_arguments_of_each_backward_pass(monkeypatch):
    def wrapper(run, *args, **kwargs):
        seen.append((*args[2:4], len(args[4]), kwargs["accumulate_grad"]))
        return run(*args, **kwargs)

    seen, name = [], "_engine_run_backward"
    monkeypatch.setattr(torch.autograd, name, getattr(torch.autograd, name))
    private.wrap_backward(wrapper)
    (x := torch.ones(1, requires_grad=True)).backward()
    torch.autograd.grad(x * 2, x, retain_graph=True)
    assert seen == [(False, False, 0, True), (True, False, 1, False)]


def test_a_hook_can_recognize_missing_and_batched_gradients():
    seen, x = [], torch.ones(2, requires_grad=True)
    used, _ = parts = x.split(1)
    for part in parts:
        part.register_hook(private.skipping_none(seen.append))
    torch.autograd.grad(used, x, torch.eye(1), True, is_grads_batched=True)
    used.backward()
    assert list(map(private.is_batched, seen)) == [True, False]


def test_a_gloo_group_takes_its_devices():
    device = distributed.ProcessGroupGloo.create_device(hostname="127.0.0.1")
    limit = datetime.timedelta(seconds=77)
    group = private.gloo_group(distributed.HashStore(), 0, 1, [device], limit)
    assert group.options._timeout == limit and len(group.options._devices) == 1


def test_a_custom_backend_has_a_name():
    assert torch.device(private.custom_backend()).type != "cpu"


def test_a_backward_pass_can_be_identified_and_followed():
    assert private.backward_pass_id() == -1
    first = in_backward(private.backward_pass_id)
    assert 0 <= first < in_backward(private.backward_pass_id)
    assert in_backward(private.is_plain_backward)
    assert not in_backward(private.is_plain_backward, torch.autograd.grad)
    calls = []
    assert not in_backward(
        lambda: private.after_backward(lambda: calls.append(1)) or len(calls)
    )
    assert calls == [1]


def test_a_backward_pass_knows_whether_it_keeps_its_graph():
    for keeps in (False, True):
        run = functools.partial(torch.Tensor.backward, retain_graph=keeps)
        assert in_backward(private.backward_keeps_graph, run) == keeps


def test_the_threads_of_backward_are_a_readable_setting():
    for uses_threads in (False, True):
        with torch.autograd.set_multithreading_enabled(uses_threads):
            assert private.backward_uses_threads() == uses_threads


def test_an_uncompiled_function_compiles_those_that_it_calls():
    def inner(x):
        return x + torch.compiler.is_dynamo_compiling()

    @private.run_uncompiled
    def outer(x):
        return inner(x), torch.compiler.is_dynamo_compiling()

    compiled = torch.compile(lambda x: outer(x), backend="eager")
    assert compiled(torch.zeros(1)) == (1, False)


def test_a_compiled_graph_runs_within_its_package():
    @torch.library.custom_op("paramo_test::is_within", mutates_args=())
    def is_within(x: torch.Tensor) -> torch.Tensor:
        return x + callers.is_within(private.COMPILED_RUNTIME)

    is_within.register_fake(torch.empty_like)
    compiled = torch.compile(lambda x: is_within(x), backend="aot_eager")
    assert (is_within(torch.zeros(1)), compiled(torch.zeros(1))) == (0, 1)


def test_only_compilation_runs_within_the_compiler():
    seen = []

    def note():
        seen.append(callers.is_within(private.COMPILER))

    def backend(graph, _):
        note()
        return lambda x: note() or graph(x)

    torch.compile(lambda x: x + 1, backend=backend)(torch.ones(1))
    assert seen == [True, False]


def test_a_module_with_a_replaced_call_compiles():
    model = nn.Sequential(layer := nn.Sequential(nn.Identity()))
    vars(layer)[private.CALL] = functools.partial(layer.forward)
    assert torch.compile(model, backend="eager")(torch.ones(1)) == 1


def test_an_older_pytorch_is_refused_at_the_import(monkeypatch):
    monkeypatch.setattr(torch, "__version__", "2.9.1+cpu")
    with pytest.raises(ImportError, match="2.10 or later, not 2.9.1"):
        runpy.run_path(private.__file__)


def test_fake_tensors_are_made_within_their_package():
    assert private.FakeTensor.__module__.startswith(f"{private.FAKE_TENSORS}.")


def test_modules_have_these_parts():
    module = nn.BatchNorm1d(1, affine=False)
    module.register_buffer("scratch", torch.zeros(1), persistent=False)
    assert isinstance(module, private.NormBase)
    saved = [
        k for held, k in private.saved_tensors(module) if held[k] is not None
    ]
    assert saved == list(module.state_dict())
    compiled = torch.compile(module, backend="eager")
    assert dict(compiled.named_children()) == {private.COMPILED: module}
    vars(module)[private.CALL] = lambda x: "replaced"
    assert module(None) == "replaced"


def test_ddp_tells_what_it_reduces(tmp_path):
    model, active = nn.Linear(1, 1), []
    model.register_forward_hook(lambda *_: active.append(private.active_ddp()))
    vars(model)[private.DDP_IGNORED] = ["bias", ".bias"]
    distributed.init_process_group(
        "gloo", f"file://{tmp_path}/s", rank=0, world_size=1
    )
    try:
        (ddp := nn.parallel.DistributedDataParallel(model))(torch.ones(1))
    finally:
        distributed.destroy_process_group()
    assert active == [ddp] and private.active_ddp() is None
    assert set(getattr(ddp, private.DDP_REDUCED)) == {model.weight}


def test_ddp_shows_its_output_and_searches_another(monkeypatch):
    kind, store = nn.parallel.DistributedDataParallel, distributed.HashStore()
    monkeypatch.setattr(kind, "_post_forward", kind._post_forward)
    seen = []
    private.watch_ddp_outputs(lambda _, output: seen.append(output))
    distributed.init_process_group("gloo", store=store, rank=0, world_size=1)
    try:
        ddp = kind(model := nn.Linear(1, 1), find_unused_parameters=True)
        for _ in range(2):
            [output] = private.ddp_tensors({"a": [ddp(torch.ones(1))]})
            assert output == seen.pop()
            ddp.reducer.prepare_for_backward([other := model.bias * 2])
            other.backward()
    finally:
        distributed.destroy_process_group()
    assert model.bias.grad == 4 and model.weight.grad is None


def test_the_wrappers_tell_their_mesh_their_join_and_their_child():
    from torch.distributed.algorithms._checkpoint import checkpoint_wrapper
    from torch.distributed.fsdp import MixedPrecisionPolicy, fully_shard

    layer, store = nn.Linear(1, 1), distributed.HashStore()
    wrapped = checkpoint_wrapper.checkpoint_wrapper(layer)
    assert dict(wrapped.named_children()) == {private.RECOMPUTED: layer}
    distributed.init_process_group("gloo", store=store, rank=0, world_size=1)
    try:
        mesh = distributed.init_device_mesh("cpu", (1,))
        assert private.fsdp_groups(layer) == []
        policy = MixedPrecisionPolicy(torch.half)
        fully_shard(layer, mesh=mesh, mp_policy=policy)
        (group,) = private.fsdp_groups(layer)
        assert private.fsdp_mesh(group) == mesh
        assert private.fsdp_dtype(layer) is torch.half
        assert private.default_timeout() == 1800
        private.default_store().set("key", "value")
        assert private.default_store().get("key") == b"value"
        for name in private.FSDP_COLLECTIVES:
            assert callable(getattr(group, name)) and name not in vars(group)
        ddp = nn.parallel.DistributedDataParallel(nn.Linear(1, 1))
        calls = private.collectives_of(distributed.group.WORLD)
        distributed.all_reduce(torch.ones(1))
        assert private.collectives_of(distributed.group.WORLD) == calls + 1
        assert not private.is_joining(ddp)
        with ddp.join():
            assert private.is_joining(ddp)
    finally:
        distributed.destroy_process_group()


def test_a_marked_overflow_lowers_the_scale():
    scaler = torch.amp.GradScaler("cpu", init_scale=4)
    optimizer = torch.optim.SGD([weight := nn.Parameter(torch.ones(()))])
    scaler.scale(weight).backward()
    scaler.step(optimizer)
    private.mark_overflow(scaler, optimizer)
    scaler.update()
    assert scaler.get_scale() == 2


def test_torch_functions_can_be_disabled():
    class Refusing(torch.Tensor):
        @classmethod
        def __torch_function__(cls, *_, **__):
            raise ZeroDivisionError

    tensor = torch.ones(1).as_subclass(Refusing)
    with private.without_functions():
        assert tensor.sum() == 1


def test_a_parameter_names_its_optimizer_in_backward():
    from torch.distributed.optim import _apply_optimizer_in_backward

    weight = nn.Parameter(torch.ones(1))
    _apply_optimizer_in_backward(torch.optim.SGD, [weight], {"lr": 1})
    [optimizer] = vars(weight)[private.IN_BACKWARD]
    assert type(optimizer) is torch.optim.SGD


def test_a_scaler_leaves_an_overflow_to_an_optimizer_that_handles_it():
    optimizer, scaler, seen = sgd(), torch.amp.GradScaler("cpu"), []
    setattr(optimizer, private.HANDLES_SCALING, True)
    optimizer.step = lambda: seen.append(bool(optimizer.found_inf))
    scaler.scale(optimizer.param_groups[0]["params"][0] / 0).backward()
    scaler.step(optimizer)
    assert seen == [True]


def test_a_scheduler_reads_two_marks():
    optimizer = sgd()
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1)
    optimizer.step = lambda: None
    vars(optimizer.step)[private.STEP_REPORTS] = True
    vars(optimizer)[private.HAS_STEPPED] = True
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        scheduler.step()
    assert scheduler.last_epoch == 1


def test_step_hooks_are_ordered_dicts():
    optimizer, calls = sgd(), []
    getattr(optimizer, private.POST_HOOKS)["a"] = lambda *_: calls.append("a")
    getattr(optimizer, private.PRE_HOOKS)["b"] = lambda *_: calls.append("b")
    getattr(optimizer, private.PRE_HOOKS).move_to_end("b")
    optimizer.step()
    assert calls == ["b", "a"]


def test_a_tensor_counts_writes_through_its_views():
    tensor = torch.zeros(2)
    (view := tensor[:1]).add_(1)
    tensor.data.add_(1)
    assert private.version(tensor) == 1
    assert private.base_of(view) is private.base_of(tensor) is tensor
    with torch.inference_mode():
        assert private.version(torch.zeros(1).add_(1)) == 0


def test_versions_are_read_together():
    with torch.inference_mode():
        inferred = torch.zeros(1)
    written = torch.zeros(1).add_(1)
    assert private.versions([written]) == [1]
    assert private.versions([written, inferred]) == [1, 0]


def test_a_sharded_tensor_shows_its_local_values():
    package = pytest.importorskip("torch.distributed.tensor")
    if not hasattr(package, "DTensor"):
        pytest.skip("this release has no public DTensor")
    values = torch.zeros(2)
    store = distributed.HashStore()
    distributed.init_process_group("gloo", store=store, rank=0, world_size=1)
    try:
        mesh = distributed.init_device_mesh("cpu", (1,))
        whole = package.DTensor.from_local(values, mesh)
        assert private.local_shard(whole).data_ptr() == values.data_ptr()
    finally:
        distributed.destroy_process_group()
    assert private.local_shard(values) is values


def test_a_sparse_tensor_shows_its_values_as_stored():
    sparse = torch.sparse_coo_tensor(
        [[0, 0]], [1.0, 2.0], check_invariants=True
    )
    assert private.values_of(sparse).tolist() == [1, 2]


@pytest.mark.parametrize(
    "register",
    [
        "register_forward_hook",
        "register_forward_pre_hook",
        "register_full_backward_hook",
        "register_hook",
        "register_post_accumulate_grad_hook",
    ],
)
def test_hooks_are_found(register):
    module = nn.Linear(1, 1)
    owner = module if hasattr(module, register) else module.weight
    assert not private.has_hooks(owner)
    getattr(owner, register)(lambda *_: None)
    assert private.has_hooks(owner)
    hooked = private.hooked([module.bias, module.weight])
    assert hooked == ([] if owner is module else [1])


def test_a_backward_pass_tells_which_leaves_it_needs():
    class Both(torch.autograd.Function):
        @staticmethod
        def forward(ctx, first, second):
            return first + second

        @staticmethod
        def backward(ctx, grad):
            seen.append([private.is_wanted(x) for x, _ in ctx.next_functions])
            return grad, grad

    seen, leaves = [], [torch.ones((), requires_grad=True) for _ in range(2)]
    torch.autograd.grad(Both.apply(*leaves), leaves[1])
    Both.apply(*leaves).backward(inputs=leaves[:1])
    assert seen == [[False, True], [True, False]]


def test_a_parameter_knows_of_its_aliases():
    weight = torch.nn.Parameter(torch.zeros(2))
    assert not private.has_aliases(weight)
    alias = weight.detach()
    assert private.has_aliases(weight)
    del alias
    assert not private.has_aliases(weight)


def test_access_to_memory_can_be_forbidden():
    private.forbid_access([tensor := torch.zeros(1)], "not yet")
    if torch.__version__ >= "2.14" and torch.version.cuda:
        assert private.FORBIDS_ACCESS
    if private.FORBIDS_ACCESS:
        with pytest.raises(RuntimeError, match="not yet"):
            tensor.data_ptr()
    private.forbid_access([tensor], None)
    assert tensor.data_ptr()


def test_a_module_keeps_its_tensors_in_two_dicts():
    module = nn.BatchNorm1d(1)
    names = [x for held in private.TENSOR_DICTS for x in vars(module)[held]]
    assert names == list(module.state_dict())


@needs_torchscript
@pytest.mark.filterwarnings("ignore:.*torch.jit.trace")
def test_a_trace_has_a_state():
    found = [private.tracing_state()]

    def run(x):
        found.append(private.tracing_state())
        return x + 1

    torch.jit.trace(run, torch.ones(1), check_trace=False)
    assert [bool(x) for x in found] == [False, True]


def test_nodes_can_run_last_in_a_given_order():
    order, x = [], torch.ones(1, requires_grad=True)
    earlier = sum(x * 1 for _ in range(3))  # takes the low sequence numbers
    outputs = [x * 2 for _ in range(4)]
    for index, output in enumerate(outputs):
        output.register_hook(lambda _, index=index: order.append(index))
    for index, number in (1, 1), (2, 2), (3, 0):
        private.run_last(outputs[index].grad_fn, number)
    sum(outputs, earlier).backward()
    assert order == [0, 2, 1, 3]


def test_state_hooks_share_the_metadata_of_a_module():
    model, seen = nn.Sequential(nn.Linear(1, 1)), []

    def saved(module, state, prefix, metadata):
        metadata["mark"] = prefix

    def loading(state, prefix, metadata, *_):
        seen.append((sorted(state), metadata["mark"]))

    handles = [private.add_save_hook(model[0], saved)]
    handles.append(private.add_load_hook(model[0], loading))
    model.load_state_dict(model.state_dict())
    for handle in handles:
        handle.remove()
    model.load_state_dict(model.state_dict())
    assert seen == [(["0.bias", "0.weight"], "0.")]


def test_a_load_hook_gets_the_state_and_the_prefix():
    seen, model = [], nn.Sequential(nn.Linear(1, 1, bias=False))
    with private.add_load_hook(model[0], lambda *x: seen.append(x[:2])):
        model.load_state_dict(model.state_dict())
    model.load_state_dict(model.state_dict())
    assert [(list(x), prefix) for x, prefix in seen] == [(["0.weight"], "0.")]


def test_a_load_visits_a_shared_module_under_each_name():
    model = nn.Sequential(shared := nn.ReLU(), None, nn.Sequential(shared))
    seen = []
    for module in model.modules():
        private.add_load_hook(module, lambda *given: seen.append(given[1]))
    model.load_state_dict({})
    assert [x for x, _ in private.load_order(model)] == seen
    assert seen == ["", "0.", "2.", "2.0."]


def test_code_that_customizes_a_load_is_found():
    assert private.customizes_load(norm := nn.BatchNorm1d(1)) == (False, False)
    private.add_load_hook(norm, lambda *_: None)
    assert private.customizes_load(norm) == (True, False)
    norm.register_load_state_dict_post_hook(lambda *_: None)
    assert private.customizes_load(norm) == (True, True)


def test_only_a_name_without_a_fallback_must_exist(monkeypatch):
    monkeypatch.setattr(private, "_forbid", private._find("torch", "_a"))
    private.check_names()
    monkeypatch.setattr(private, "swap_impl", private._find("torch", "_b"))
    with pytest.raises(Exception, match="torch._b is missing"):
        private.check_names()


def test_trunc_normal_calls_its_helper_by_name(monkeypatch):
    monkeypatch.setattr(nn.init, private.TRUNCATED_NORMAL, lambda *x, **_: x)
    assert nn.init.trunc_normal_("tensor", 1, 2, 3, 4) == ("tensor", 1, 2, 3, 4)
