"""Embedding modules, checkpoints, and the alternatives that warnings name."""

import copy
import os
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest
from support.processes import torchrun
from support.waiting import TIMEOUT

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
nn, optim, close = torch.nn, torch.optim, torch.testing.assert_close

IDS = torch.tensor([[0, 1], [1, 3]])
HASHES = torch.tensor([-2**63, -7, 7, 2**63 - 1])


@pytest.fixture
def cluster(address):
    with paramo.connect(address) as connection:
        yield connection


def warns(text):
    return pytest.warns(remote.DifferenceWarning, match=text)


def wrap(model, plain, cluster, name):
    return remote.distribute(model, plain, cluster, name=f"{name}-model")


def step(model, optimizer, inputs=IDS):
    optimizer.zero_grad()
    optimizer.step(lambda: (model(inputs) - 1).square().mean().backward())


@pytest.mark.parametrize("kind", ["Embedding", "EmbeddingBag"])
def test_drop_in_matches_pytorch(cluster, name, kind):
    ours = getattr(remote, kind)(5, 2, padding_idx=0, cluster=cluster,
                                 name=name)
    theirs = getattr(nn, kind)(5, 2, padding_idx=0)
    theirs.load_state_dict(ours.state_dict())
    assert theirs.weight[1:].all() and not theirs.weight[0].any()
    for model in (ours, theirs):
        optimizer = optim.Adagrad(model.parameters(), lr=0.1)
        if model is ours:
            optimizer = remote.DistributedOptimizer(optimizer, cluster)
        for _ in range(3):
            step(model, optimizer)
    close(ours.state_dict(), theirs.state_dict())


@pytest.mark.parametrize("snapshot", [False, True])
def test_checkpoints_and_copies_keep_rows(cluster, name, tmp_path, snapshot):
    model = remote.Embedding(None, 2, cluster=cluster, name=name.upper(),
                             snapshots=str(tmp_path) if snapshot else None)
    optimizer = wrap(model, optim.SGD(model.parameters(), lr=1), cluster, name)
    step(model, optimizer, HASHES[:2])
    before, saved = model(HASHES), model.state_dict()
    twin = copy.deepcopy(model)
    assert ("snapshot" in saved) == snapshot
    step(model, optimizer, HASHES)
    after = model(HASHES)
    assert after.ne(before).all()
    close(twin(HASHES), before)
    model.load_state_dict(saved)
    close(model(HASHES), before)
    step(model, optimizer, HASHES)
    close(model(HASHES), after)


def test_bags_accumulate_and_leave_in_one_push(cluster, name):
    bag = remote.EmbeddingBag(None, 1, mode="sum", cluster=cluster, name=name,
                              rule=paramo.Adagrad(0.5), init=paramo.Zeros())
    weight = nn.Parameter(torch.ones(()))
    with remote.DistributedOptimizer(optim.SGD([weight]), cluster,
                                     name=name) as optimizer:
        before = cluster.stats["pushes"]
        for _ in range(3):
            (weight * bag(IDS)).sum().backward()
        optimizer.step()
        assert cluster.stats["pushes"] == before + 1
    assert cluster.table(name).pull([1, 2]).tolist() == [[-0.5], [0]]


class Small:
    """A library's addition to either embedding class."""

    def __init__(self, *args, **kwargs):
        super().__init__(*args, **kwargs)
        self.gain = nn.Parameter(torch.ones(()))

    def reset_parameters(self):
        self.weight.data.normal_(0, 0.01)
        if self.padding_idx is not None:
            self.weight.data[self.padding_idx].fill_(0)

    def scaled(self, ids):
        return self.gain * self(ids)


class SmallEmbedding(Small, nn.Embedding):
    pass


class SmallBag(Small, nn.EmbeddingBag):
    pass


@pytest.mark.parametrize("kind", [SmallEmbedding, SmallBag])
def test_a_subclass_becomes_a_table(cluster, name, kind):
    theirs = kind(5, 2)
    ours, served = copy.deepcopy(theirs), kind(5, 2, device="meta")
    with remote.distribute(ours, optim.SGD(ours.parameters(), 0.1), cluster,
                           name=name) as optimizer:
        assert "5 rows of 2" in repr(optimizer) and isinstance(ours, kind)
        for model, stepper in ((theirs, optim.SGD(theirs.parameters(), 0.1)),
                               (ours, optimizer)):
            step(model.scaled, stepper)
            saved = copy.deepcopy(model.state_dict())
            step(model.scaled, stepper)
            model.load_state_dict(saved)
            step(model.scaled, stepper)
        close(ours.state_dict(), theirs.state_dict())
        remote.attach(served, name, cluster)
        for model in (served, copy.deepcopy(ours)):
            close(model.scaled(IDS), theirs.scaled(IDS))


def test_a_meta_subclass_keeps_its_initial_scale(cluster, name):
    with remote.building():
        model = SmallEmbedding(10**9, 64, padding_idx=1, device="meta")
    with remote.distribute(model, optim.SGD(model.parameters()), cluster,
                           name=name):
        assert 0.009 < model(torch.arange(2, 200)).std() < 0.011
        assert not model(torch.tensor(1)).any()


def test_other_subclasses_stay_dense(cluster):
    class Clustered(nn.Embedding):
        cluster = 3

    normalized = nn.utils.parametrizations.weight_norm(nn.Embedding(5, 2))
    quantized = nn.Embedding(5, 2).to(torch.float8_e4m3fn)
    for module, reason in ((quantized, "the type torch.float8"),
                           (Clustered(5, 2), "attribute 'cluster'"),
                           (normalized, "not an ordinary parameter")):
        with pytest.raises(paramo.InvalidArgument, match=reason):
            remote.distribute(module, optim.SGD(module.parameters()), cluster,
                              tables=module)


def test_the_padding_row_outlives_its_expiry(cluster, name):
    model = nn.Embedding(5, 2, padding_idx=1)
    served = copy.deepcopy(model)
    with remote.distribute(model, optim.SGD(model.parameters()), cluster,
                           name=name, table_options={"expire_after": 3600}
                           ) as optimizer:
        table = model._rows.table
        table.delete([1])  # as expiry does
        step(model, optimizer)
        assert table.pull([1]).all()
        remote.attach(served, name, cluster)
        for module in (model, served, copy.deepcopy(model)):
            assert not module(IDS)[0, 1].any() and module(IDS)[0, 0].all()
        assert not model.state_dict()["weight"][1].any()
        model.weight.data[1] = 7
        table.delete([1])
        assert model(IDS)[0, 1].eq(7).all()


def test_existing_weights_are_resumed_or_reset(cluster, name):
    def run(lr, **options):
        model = nn.Sequential(nn.Embedding(1, 1), nn.Linear(1, 1, bias=False))
        for parameter in model.parameters():
            nn.init.zeros_(parameter)
        with remote.distribute(model, optim.SGD(model.parameters(), lr=lr),
                               cluster, name=name, **options) as optimizer:
            (model[0](IDS[0, 0]) + model[1].weight).backward()
            optimizer.step()
        return [value.item() for value in model.state_dict().values()]

    assert run(1) == [-1, -1]
    with pytest.raises(paramo.FailedPrecondition, match='existing="reset"'):
        run(2)
    assert run(2, existing="resume") == [-3, -3]
    assert run(1, existing="reset") == [-1, -1]


def test_optimizers_have_separate_weights(cluster):
    weights = [nn.Parameter(torch.tensor(value)) for value in (1.0, 5.0)]
    optimizers = [remote.DistributedOptimizer(
        optim.SGD([weight], lr=1), cluster, sync=paramo.BSP())
        for weight in weights]
    (weights[0] - weights[1]).backward()
    for optimizer in optimizers:
        optimizer.step()
        optimizer.close()
    assert weights == [0, 6]


@pytest.mark.parametrize("kind", [optim.Adam, optim.Adagrad])
def test_moments_move_both_ways(cluster, name, kind):
    torch.manual_seed(1)
    first = nn.Sequential(nn.Embedding(5, 2), nn.Linear(2, 1))
    models = [copy.deepcopy(first) for _ in range(3)]
    optimizers = [kind(model.parameters(), lr=0.1) for model in models]
    optimizers[1] = remote.distribute(models[1], optimizers[1], cluster,
                                      name=name)
    reference = kind(first.parameters(), lr=0.1)
    for index, model in enumerate(models):
        if index:
            model.load_state_dict(models[index - 1].state_dict())
            optimizers[index].load_state_dict(
                optimizers[index - 1].state_dict())
        step(model, optimizers[index])
        step(first, reference)
    close(models[2].state_dict(), first.state_dict())


@pytest.mark.parametrize("affine", [True, False])
def test_workers_are_warned_and_can_broadcast(address, name, affine):
    def work(rank):
        model = nn.Sequential(nn.BatchNorm1d(1, affine=affine), nn.Linear(1, 1))
        with paramo.connect(address) as cluster, remote.DistributedOptimizer(
                optim.SGD(model.parameters()), cluster, name=name,
                sync=paramo.BSP(), workers=2) as optimizer:
            model(torch.tensor([[1.0], [2.0 + rank]])).sum().backward()
            optimizer.step()
            optimizer.broadcast(model)
        return model.state_dict()

    with warns("broadcast"), ThreadPoolExecutor() as pool:
        close(*pool.map(work, range(2)))


def test_a_worker_rejoins_while_its_peer_trains(address, name, monkeypatch):
    done = threading.Event()

    def work(steps):
        model = nn.Sequential(nn.Embedding(5, 2), nn.Linear(2, 1))
        with paramo.connect(address) as cluster, remote.distribute(
                model, optim.SGD(model.parameters()), cluster, name=name,
                sync=paramo.BSP(), workers=2, timeout=10,
                existing="resume") as optimizer:
            for _ in steps:
                step(model, optimizer)
            return (model(IDS) - 1).square().mean()

    with ThreadPoolExecutor() as pool:
        peer = pool.submit(work, iter(done.is_set, True))
        try:
            first = work(range(2))
            # It returns as a new process, and does not begin a further run.
            monkeypatch.setattr("paramo.torch.run.attempts._has_closed", {})
            assert first > work(range(2))
        finally:
            done.set()
        peer.result()


def test_one_cycle_schedule_needs_constant_momentum(cluster, name):
    theirs = nn.Embedding(5, 2)
    ours = copy.deepcopy(theirs)
    for model in (theirs, ours):
        optimizer = optim.SGD(model.parameters(), momentum=0.9)
        if model is ours:
            optimizer = remote.distribute(model, optimizer, cluster, name=name)
        scheduler = optim.lr_scheduler.OneCycleLR(optimizer, 0.5, 9,
                                                  cycle_momentum=False)
        for _ in range(4):
            step(model, optimizer)
            scheduler.step()
    close(ours.state_dict(), theirs.state_dict())


def test_whole_table_operations_are_reported(cluster, name):
    model = remote.Embedding(None, 2, cluster=cluster, name=name)
    with pytest.raises(paramo.InvalidArgument, match="init="):
        nn.init.zeros_(model.weight)
    with warns("only in the rows"):
        step(model, wrap(model, optim.Adam(model.parameters()), cluster, name))


def test_own_rule_and_schedule_work_with_any_optimizer(cluster, name):
    model = remote.Embedding(5, 1, cluster=cluster, name=name,
                             rule=paramo.SGD(1), init=paramo.Zeros(),
                             schedule=paramo.Schedule(warmup=4))
    plain = optim.Adam(model.parameters())
    with remote.distribute(model, plain, cluster, name=f"{name}-model",
                           sync=paramo.BSP()) as optimizer:
        for _ in range(4):
            optimizer.zero_grad()
            model(IDS[0, 0]).backward()
            optimizer.step()
        assert model(IDS[0, 0]) == -(1 + 2 + 3 + 4) / 4


def test_numpy_pulls_and_pushes_several_tables(cluster, table, name):
    other = cluster.table(f"{name}-b", 1, rule=paramo.SGD(2))
    cluster.push({x: ([3], np.ones((1, x.dim), "f4")) for x in (table, other)})
    rows = cluster.pull({table: [3], other: [4, 3]})
    assert rows[table].tolist() == [[-1] * 4]
    assert rows[other].tolist() == [[0], [-2]]
    with pytest.raises(paramo.InvalidArgument, match="not a table"):
        cluster.pull({name: [3]})


def test_embedding_inside_ddp_under_torchrun(address):
    subprocess.run(
        torchrun("--nproc-per-node=2", "--local-addr=127.0.0.1",
                 "--rdzv-backend=c10d", "--rdzv-endpoint=127.0.0.1:0",
                 Path(__file__).with_name("torch_ddp_worker.py")),
        check=True, timeout=TIMEOUT, env={
            **os.environ, "PARAMO_ADDRESS": address,
            "GLOO_SOCKET_IFNAME": "lo"})
