"""Common idioms give PyTorch's result, or a warning or error about it."""

import copy
import functools
import gc
import io
import re
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support import young_cluster

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")
from support.torchscript import needs_torchscript  # noqa: E402
remote = pytest.importorskip("paramo.torch")
nn, optim, close = torch.nn, torch.optim, torch.testing.assert_close

young_clusters, address, cluster = young_cluster.FIXTURES

BATCHES = torch.tensor([[0, 1, 1], [2, 3, 0], [4, 1, 3]])


class Loop:
    """Trains one model with PyTorch, `distribute` or a drop-in module."""

    def __init__(self, kind, cluster=None, name=None):
        torch.manual_seed(0)
        self.model = nn.Sequential(nn.Embedding(5, 2), nn.Linear(2, 1))
        if kind == "drop_in":
            self.model[0] = remote.Embedding.from_pretrained(
                self.model[0].weight, freeze=False, cluster=cluster,
                name=f"{name}.rows")
        self.parameters = list(self.model.parameters())
        self.optimizer = self.inner = optim.Adagrad(self.parameters, lr=0.1)
        self.wrap = functools.partial(remote.distribute, self.model,
                                      cluster=cluster, name=name)
        self.kind = kind

    def start(self):
        if self.kind != "pytorch":
            self.optimizer = self.wrap(self.inner)

    def loss(self, batch):
        return (self.model(batch) - 1).square().mean()

    def train(self, before_step=lambda: None):
        for batch in BATCHES:
            self.optimizer.zero_grad()
            self.loss(batch).backward()
            before_step()
            self.optimizer.step()

    def clip(self, *_):
        nn.utils.clip_grad_norm_(self.parameters, 0.01)


@pytest.fixture(params=["distribute", "drop_in"])
def loop(request, address, name):
    with paramo.connect(address) as cluster:
        yield Loop(request.param, cluster, name)


only_distribute = pytest.mark.parametrize("loop", ["distribute"], indirect=True)


def warns(text):
    return pytest.warns(remote.DifferenceWarning, match=text)


def refused(text):
    return pytest.raises(paramo.InvalidArgument, match=text)


def clip_an_earlier_list(loop):
    loop.start()
    loop.train(loop.clip)


def freeze_the_weight(loop):
    weight = loop.model[0].weight
    loop.start()
    weight.requires_grad = False
    loop.train()


def freeze_by_name(loop):
    loop.start()
    dict(loop.model.named_parameters())["0.weight"].requires_grad_(False)
    loop.train()


def freeze_by_type(loop):
    loop.start()
    for module in loop.model.modules():
        if isinstance(module, nn.Embedding):
            module.requires_grad_(False)
    loop.train()


def freeze_after_forward(loop):
    loop.start()
    loss = loop.loss(BATCHES[0])
    for parameter in loop.parameters[:2]:
        parameter.requires_grad_(False)
    loss.backward()
    loop.optimizer.step()


def assign_gradients(loop):
    def change():
        for parameter in loop.parameters:
            parameter.grad /= 2
            parameter.grad = parameter.grad + 3 * parameter.grad
            parameter.grad.data = parameter.grad.data.clamp(-0.5, 0.5)

    loop.start()
    loop.train(change)


def backward_before_wrapping(loop):
    loop.loss(BATCHES[0]).backward()
    loop.start()
    loop.optimizer.step()


def clip_and_zero_in_step_hooks(loop):
    loop.inner.register_step_pre_hook(loop.clip)
    loop.start()
    loop.optimizer.register_step_post_hook(lambda *_: loop.model.zero_grad())
    for batch in BATCHES:
        loop.loss(batch).backward()
        loop.optimizer.step()


def modify_and_load_the_state(loop):
    loop.start()
    loop.train()
    state = loop.model.state_dict()
    state["0.weight"] *= 0.5
    loop.model.load_state_dict(state)
    loop.train()


def penalize_and_hook_the_output(loop):
    def hook(_module, _inputs, output):
        output.register_hook(lambda grad: grad + 0.1 * output.detach())

    loop.start()
    loop.model[0].register_forward_hook(hook)
    loop.train()


def reinitialize(loop):
    loop.start()
    loop.train()
    torch.manual_seed(1)
    loop.model[0].reset_parameters()
    loop.train()


def check_against_pytorch(loop, idiom):
    reference = Loop("pytorch")
    idiom(reference)
    idiom(loop)
    close(loop.model.state_dict(), reference.model.state_dict())


@pytest.mark.parametrize("idiom", [
    clip_an_earlier_list, freeze_the_weight, freeze_by_name, freeze_by_type,
    freeze_after_forward, assign_gradients,
    clip_and_zero_in_step_hooks, modify_and_load_the_state,
    penalize_and_hook_the_output, reinitialize])
def test_idiom_matches_pytorch(loop, idiom):
    check_against_pytorch(loop, idiom)


@only_distribute
def test_a_gradient_from_before_the_conversion_is_applied(loop):
    check_against_pytorch(loop, backward_before_wrapping)


@only_distribute
def test_an_embedding_with_a_gradient_hook_stays_dense(loop):
    def idiom(loop):
        loop.parameters[0].register_post_accumulate_grad_hook(
            lambda weight: weight.grad.__setitem__(1, 0))
        loop.start()
        loop.train()

    check_against_pytorch(loop, idiom)


@only_distribute
def test_loading_an_empty_state_resets_the_moments(loop):
    def idiom(loop):
        loop.start()
        loop.train()
        if loop.kind == "pytorch":
            loop.optimizer = optim.Adagrad(loop.parameters, lr=0.1)
        else:
            loop.optimizer.load_state_dict(
                {**loop.optimizer.state_dict(), "state": {}})
        loop.train()

    check_against_pytorch(loop, idiom)


def test_modifying_the_state_dict_is_refused(loop):
    loop.start()
    loop.model.state_dict()["0.weight"].data.mul_(0.5)
    with refused("holds a copy"):
        loop.train()


def test_adding_weight_decay_later_warns(loop):
    loop.start()
    loop.train()
    loop.optimizer.param_groups[0]["weight_decay"] = 0.1
    with warns("only in the rows"):
        loop.train()


def test_loading_moments_into_the_plain_optimizer_is_refused(loop):
    saved = copy.deepcopy(loop.inner.state_dict())
    loop.start()
    loop.train()
    loop.inner.load_state_dict(saved)
    with refused("keeps its moments"):
        loop.train()


@only_distribute
def test_changing_the_state_attribute_is_refused(loop):
    loop.start()
    state, weight = loop.optimizer.state, loop.parameters[0]
    for change in (state.clear, state[weight].clear, lambda: state.pop(weight),
                   lambda: setattr(loop.optimizer, "state", {})):
        with refused("state is empty"):
            change()
    with warns("state is empty"):
        assert not state.values()


def test_stepping_the_wrapped_optimizer_is_refused(address, name):
    model = nn.Linear(2, 1)
    inner = optim.SGD(model.parameters())
    with paramo.connect(address) as cluster:
        with remote.distribute(model, inner, cluster, name=name):
            with refused("was wrapped"):
                inner.step()


@only_distribute
def test_a_parameter_cannot_take_the_position_of_another(loop):
    loop.start()
    unnamed = loop.optimizer.param_groups[0]["params"]
    unnamed.insert(0, nn.Parameter(torch.zeros(1, 2)))
    loop.train()
    unnamed.insert(0, nn.Parameter(torch.zeros(1, 2)))
    with pytest.raises(paramo.InvalidArgument, match="position"):
        loop.train()


@pytest.mark.filterwarnings("ignore:.*torch.jit")  # deprecated
@pytest.mark.parametrize(("use", "message"), [
    (lambda model: torch.save(model, io.BytesIO()), "pickled"),
    pytest.param(lambda model: torch.jit.trace(model, BATCHES), "traced",
                 marks=needs_torchscript),
    (lambda model: torch.func.functional_call(
        model, {"0.weight": torch.ones(5, 2)}, BATCHES), "replaced"),
])
def test_uses_that_need_a_local_weight_are_rejected(loop, use, message):
    loop.start()
    with pytest.raises(paramo.InvalidArgument, match=message):
        use(loop.model)


@pytest.mark.parametrize("index", [0, 1], ids=["rows", "dense"])
@pytest.mark.parametrize("clamp", [
    lambda p: p.grad.data.clamp_(-0.01, 0.01),
    lambda p: setattr(p, "grad", p.grad.clamp(-0.01, 0.01)),
], ids=["data", "assignment"])
def test_clamping_on_each_worker_is_refused(address, name, index, clamp):
    def work(loop):
        with paramo.connect(address) as cluster, loop.wrap(
                loop.inner, cluster=cluster, name=name, sync=paramo.BSP(),
                workers=2) as loop.optimizer:
            loop.train(lambda: clamp(loop.parameters[index]))

    with refused("average_gradients"), ThreadPoolExecutor() as pool:
        list(pool.map(work, [Loop("distribute"), Loop("distribute")]))


@pytest.fixture
def global_hooks():
    """PyTorch's hooks on all optimizers, as they are in a new process."""
    hooks = sys.modules["torch.optim.optimizer"]._global_optimizer_pre_hooks
    earlier = dict(hooks)
    hooks.clear()
    yield hooks
    hooks.clear()
    hooks.update(earlier)


@pytest.fixture
def process_group(monkeypatch):
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    torch.distributed.init_process_group(
        "gloo", store=torch.distributed.HashStore(), rank=0, world_size=1)
    yield
    torch.distributed.destroy_process_group()


PLACEMENTS = {
    "servers": functools.partial(remote.distribute, sync=paramo.BSP()),
    "allreduce": functools.partial(remote.distribute, dense="allreduce"),
    "replicate": remote.replicate,
}


@pytest.mark.filterwarnings("ignore:.*running statistics")
@pytest.mark.parametrize("placement", PLACEMENTS)
def test_the_main_path_inspects_only_in_a_load_and_hooks_nothing(
        address, name, placement, global_hooks, process_group, monkeypatch):
    uses = []
    # Only a program that has imported these modules is inspected for their
    # calls, and an earlier test may have imported them.
    for module in ("torch.distributed.checkpoint",
                   "torch.distributed.checkpoint.state_dict",
                   "torch.distributed.fsdp",
                   "torchrec.distributed.model_parallel"):
        monkeypatch.delitem(sys.modules, module, False)

    def record_inspection():
        """ADR 25 allows one: the load of a model without tables."""
        names = [frame.name for frame in traceback.extract_stack()]
        if "loading_module" not in names or placement != "replicate":
            uses.append(names)
        return iter(())

    def take_step(model, optimizer):
        optimizer.zero_grad()
        model(BATCHES).square().sum().backward()
        optimizer.step()

    remote.assumptions.check_release()  # probes once in a process
    monkeypatch.setattr("paramo.torch.callers._stack", record_inspection)
    monkeypatch.setattr(gc, "get_referrers",
                        lambda *_: uses.append("heap") or [])

    def build():
        return nn.Sequential(nn.EmbeddingBag(5, 2), nn.BatchNorm1d(2))

    def work(_):
        model = build()
        with paramo.connect(address) as cluster, PLACEMENTS[placement](
                model, optim.Adagrad(model.parameters()), cluster, name=name,
                workers=2) as optimizer:
            for _ in range(2):
                take_step(model, optimizer)
            model.load_state_dict(model.state_dict())
            optimizer.load_state_dict(optimizer.state_dict())
            copy.deepcopy(model)
            for module in model.modules():
                assert not module._forward_pre_hooks
                list(module.parameters(recurse=False))

    with ThreadPoolExecutor() as pool:
        list(pool.map(work, range(2)))
    if placement != "replicate":
        with paramo.connect(address) as cluster:
            served = build()
            remote.attach(served, name, cluster)
            served(BATCHES), served.state_dict()
    assert not uses and not global_hooks


def test_only_two_files_can_inspect_or_hook_the_process():
    """The hooks of `building` and of `lookups=` end with their block or call,
    which the tests of those features check. `transfer.py` changes only a forked
    child of a process that has used a GPU. The heap is searched only for a kept
    state dict, and for a scheduler at a restart."""
    pattern = re.compile(r"currentframe|_getframe|inspect\.stack|import gc|"
                         r"instances_of|register_(optimizer|module)_\w+_hook")
    found = {(path.name, match[0])
             for path in Path(remote.__file__).parent.rglob("*.py")
             if path.name not in ("callers.py", "heap.py")
             for match in pattern.finditer(path.read_text())}
    assert found == {
        ("build.py", "register_module_parameter_registration_hook"),
        ("dry_run.py", "register_module_forward_pre_hook"),
        ("holders.py", "import gc"),
        ("holders.py", "instances_of"),
        ("script.py", "instances_of"),
        ("transfer.py", "import gc")}


@pytest.mark.parametrize("placement", PLACEMENTS)
@pytest.mark.parametrize("passes", ["wrapper", "model"])
def test_a_model_in_ddp_is_refused(address, name, process_group, placement,
                                   passes):
    model = Loop("pytorch").model
    wrapper = nn.parallel.DistributedDataParallel(model)
    with (
        paramo.connect(address) as cluster,
        pytest.raises(paramo.InvalidArgument, match="DistributedDataParallel"),
        PLACEMENTS[placement](
            wrapper if passes == "wrapper" else model,
            optim.SGD(model.parameters()), cluster, name=name),
    ):
        wrapper(BATCHES)


@only_distribute
def test_a_later_ddp_ignores_the_tables(loop, process_group):
    def idiom(loop):
        loop.start()
        loop.model = nn.parallel.DistributedDataParallel(loop.model)
        loop.train()

    check_against_pytorch(loop, idiom)
