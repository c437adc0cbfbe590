"""With dense="external", settings that are usual in a job on GPUs."""

import contextlib
import dataclasses
import datetime
import itertools
import os
import warnings
from unittest import mock

import paramo
import pytest

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
import torch.distributed.checkpoint as dcp  # noqa: E402
from external_model import ROWS, STEPS, Net, Stack, one_process  # noqa: E402
from paramo.torch.cpu_group import CpuGroup  # noqa: E402
from paramo.torch.run import attempts, launch  # noqa: E402
from torch import distributed, nn  # noqa: E402
from torch.nn.parallel import DistributedDataParallel  # noqa: E402

pytest_plugins = ["external_fixtures"]


class OwnGroup(Stack):
    """DDP has another group than the default one, as NCCL is beside Gloo."""

    def _wrap(self):
        group = distributed.new_group()
        self.module = DistributedDataParallel(self.model, process_group=group)


def save_while_training(address, name, folder):
    with OwnGroup("ddp", address, name) as run:
        run.step(run.own(STEPS[0]))
        saving = run.save(folder, dcp.async_save)
        for ids in STEPS[1:] * 4:
            run.step(run.own(ids))
        saving.result()
        run.load(folder)
        return run.weights()


def test_training_goes_on_during_async_save(ranks, address, name, tmp_path):
    for found in ranks.run(2, save_while_training, address, name, tmp_path):
        torch.testing.assert_close(found, dict(one_process(STEPS[:1])))


def timeouts():
    def of(seconds):
        return CpuGroup.of(None, seconds)._gloo.options._timeout.total_seconds()

    longer = datetime.timedelta(hours=2)
    distributed.distributed_c10d._set_pg_timeout(longer)
    return of(60.0), of(10_000.0), distributed.new_group().group_name


def test_the_ranks_wait_for_the_longer_timeout(ranks):
    """Paramo's groups also leave the numbers of the program's groups alone."""
    assert ranks.run(2, timeouts) == [(7200, 10_000, "1")] * 2


class Factors(nn.Module):
    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.users, self.items = nn.Embedding(ROWS, 4), nn.Embedding(ROWS, 4)

    def forward(self, ids):
        return (self.users(ids[:, 0]) * self.items(ids[:, 1])).sum(1)


def train_factors(address, name, options):
    model = Factors()
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    with contextlib.ExitStack() as stack:
        if name:
            cluster = stack.enter_context(paramo.connect(address))
            optimizer = remote.distribute(
                model, optimizer, cluster, name=name, dense="external"
            )
            stack.push(optimizer)
        wrapped = DistributedDataParallel(model, **options)
        for ids in STEPS:
            optimizer.zero_grad()
            own = ids.chunk(2)[distributed.get_rank()]
            (wrapped(own) - 1).square().mean().backward()
            optimizer.step()
        assert len(list(wrapped.parameters())) == 2
        return dict(wrapped.state_dict())


@pytest.mark.parametrize(
    "options", [{}, {"find_unused_parameters": True}, {"static_graph": True}]
)
def test_ddp_takes_a_model_of_only_tables(ranks, address, name, options):
    expected = ranks.run(2, train_factors, address, None, {})
    found = ranks.run(2, train_factors, address, name, options)
    torch.testing.assert_close(found, expected)


@dataclasses.dataclass(frozen=True)
class Output:
    parts: list


class Named(dict):
    """DDP searches this class, but it is no pytree."""


class RareHead(Factors):
    def __init__(self):
        super().__init__()
        self.head = nn.Parameter(torch.ones(()))

    def forward(self, ids, uses):
        scores = ids[:, 0] if uses == "head" else super().forward(ids)
        scores = scores if uses == "tables" else scores * self.head
        return {"output": Output([Named(scores=scores)])}


@contextlib.contextmanager
def optimizer_of(model, address, name, style):
    with paramo.connect(address) as cluster, contextlib.ExitStack() as stack:
        if style == "hand-built":
            state = model.state_dict()
            model.users, model.items = (
                remote.Embedding(ROWS, 4, cluster=cluster, name=name + x)
                for x in "ab"
            )
            model.load_state_dict(state)
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        if style != "plain":
            optimizer = remote.distribute(
                model, optimizer, cluster, name=name, dense="external"
            )
            stack.push(optimizer)
        yield optimizer


def train_rare_head(address, name, style):
    model, rank, grads = RareHead(), distributed.get_rank(), []
    with optimizer_of(model, address, name, style) as optimizer:
        model(STEPS[0], "both")  # the first call bypasses DDP
        wrapped = DistributedDataParallel(model, find_unused_parameters=True)
        for uses in itertools.product(["tables", "head", "both"], repeat=2):
            optimizer.zero_grad()
            output = wrapped(STEPS[0].chunk(2)[rank], uses[rank])
            output["output"].parts[0]["scores"].sin().mean().backward()
            grads.append(model.head.grad)
            optimizer.step()
        return grads, [x.tolist() for x in model.parameters()]


class Heads(Factors):
    def __init__(self):
        super().__init__()
        self.heads = nn.ParameterList(torch.ones(()) for _ in range(3))

    def forward(self, ids, kind):
        rows, (first, second, _) = super().forward(ids), self.heads
        return kind([rows, rows * first, ids[:, 0] * second])


def train_some_fields(address, name, style):
    """Plain DDP needs a list and one pass for the same result."""
    model, rank, grads = Heads(), distributed.get_rank(), []
    ids, is_plain = STEPS[0].chunk(2)[rank], style == "plain"
    uses = itertools.product([[0], [1], [2], [1, 2]], repeat=2)
    steps = [[x[rank]] for x in uses] + [[[0], [2]], [[2], [1]]]
    with optimizer_of(model, address, name, style) as optimizer:
        wrapped = DistributedDataParallel(model, find_unused_parameters=True)
        for step, passes in enumerate(steps):
            optimizer.zero_grad()
            if step % 3 == 2:
                with wrapped.no_sync():
                    wrapped(ids, Output).parts[rank].mean().backward()
            if is_plain:
                parts, passes = wrapped(ids, list), [sum(passes, [])]
            else:
                parts = wrapped(ids, Output).parts
                [slope] = torch.autograd.grad(parts[1][0], parts[0], None, True)
                assert slope[0] == model.heads[0]
            for fields in passes:
                loss = sum(parts[x].tanh().mean() for x in fields)
                is_late = fields == [2] != passes[0]
                loss.backward(inputs=model.heads[1] if is_late else None)
            grads.append([float(x.grad or 0) for x in model.heads])
            optimizer.step()
        return grads, [x.tolist() for x in model.parameters()]


@pytest.mark.parametrize("train", [train_rare_head, train_some_fields])
@pytest.mark.parametrize("style", ["external", "hand-built"])
def test_a_rank_may_use_only_tables_or_none(ranks, address, name, style, train):
    expected = ranks.run(2, train, address, name, "plain")
    found = ranks.run(2, train, address, name, style)
    torch.testing.assert_close(found, expected, rtol=1e-5, atol=1e-5)


def attempt(dense, address, name, counts, agent, finishes=False):
    """Returns the step at which the ranks begin, as new processes would."""
    variables = {
        "TORCHELASTIC_RUN_ID": "none",
        "TORCHELASTIC_RESTART_COUNT": str(counts[distributed.get_rank()]),
    }
    slot = f"{agent}/{distributed.get_rank()}/{launch._slot()}"
    warnings.filterwarnings("ignore", ".*the launcher has restarted it")
    warnings.filterwarnings("ignore", ".*keep_tables=True accepts that")
    model = nn.Sequential(Net().items)
    plain = torch.optim.SGD(model.parameters(), 0.1)
    with (
        mock.patch.dict(os.environ, variables),
        mock.patch.object(attempts, "_has_closed", {}),
        mock.patch.object(launch, "_TOKEN", os.urandom(8).hex()),
        mock.patch.object(launch, "_slot", lambda: slot),
        paramo.connect(address) as cluster,
        contextlib.suppress(ZeroDivisionError),
        remote.distribute(
            model, plain, cluster, name=name, dense=dense, existing="reset"
        ) as optimizer,
    ):
        first = optimizer.steps
        model(STEPS[0]).sum().backward()
        optimizer.step()
        distributed.barrier()
        if not finishes:
            raise ZeroDivisionError
    return first


@pytest.mark.parametrize("dense", ["external", "servers"])
def test_a_restart_on_any_host_keeps_the_model(ranks, address, name, dense):
    def begins(*arguments, **options):
        call = attempt, dense, address, name, *arguments
        return min(ranks.run(2, *call, **options))

    assert begins((0, 0), "first") == 0
    assert begins((0, 1), "second") > 0  # only another host has counted it
    assert begins((0, 0), "third") == 0  # the user has launched it again
    assert begins((0, 0), "third", finishes=True) > 0  # a host has joined
    assert begins((0, 0), "third") == 0  # the next program of a script
