"""A group's state: types, optimizers, checkpoints and mismatched joiners."""

import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import torch
from torch import nn

import paramo
from paramo.group_state import GroupState


def both(body):
    with ThreadPoolExecutor(2) as pool:
        return list(pool.map(body, range(2)))


def admit(group, step):
    """Waits for a joiner to end the generation, and re-forms."""
    with pytest.raises(paramo.Aborted):
        while True:
            group.barrier()
            threading.Event().wait(0.01)
    return group.reform(step)


def test_calls_take_every_common_type(cluster, name):
    def member(rank):
        with cluster.group(name, 2, rank=rank, lease=60) as group:
            for dtype in (torch.bool, torch.int8, torch.int16, torch.float16,
                          torch.bfloat16):
                values = torch.tensor([[0, 1, 99, 0], [0, 2, 99, 3]]).to(dtype)
                own, total = values[rank], values[0] + values[1]
                for got, expected in [
                    (group.all_reduce(own.clone()), total),
                    (group.all_reduce(own.clone()[::2], "max"), own[::2]),
                    (group.broadcast(own.clone(), 1), values[1]),
                    (group.all_gather(own), values),
                    (group.reduce_scatter(own), total.view(2, 2)[rank]),
                ]:
                    torch.testing.assert_close(torch.as_tensor(got), expected)
            large = np.float16([60000, -60000])
            assert (group.all_reduce(large.copy(), "mean") == large).all()
            assert group.all_reduce(large).tolist() == [np.inf, -np.inf]

    both(member)


def trainer(seed):
    model = nn.Sequential(nn.Linear(2, 2), nn.BatchNorm1d(2))
    model.register_buffer("mask", torch.tensor([seed == 0, True]))
    model.register_buffer("big", torch.tensor(2**60 + seed))
    model.register_buffer("half_", torch.full([3], seed, dtype=torch.bfloat16))
    optimizer = torch.optim.Adam(model.parameters())
    scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer,
                                                  lambda t: np.cos(t / 9))
    return model, optimizer, scheduler


def train(model, optimizer, scheduler):
    optimizer.zero_grad()
    model(torch.eye(2)).exp().sum().backward()
    model.half_ = model.half_ + 1
    optimizer.step()
    scheduler.step()


def test_a_joiner_gets_buffers_moments_and_schedule(cluster, name):
    first, second = trainer(0), trainer(1)
    with (cluster.group(name, 1, max_size=2, lease=60, state=first) as group,
          ThreadPoolExecutor(1) as pool):
        for _ in range(3):
            train(*first)
        joiner = pool.submit(cluster.group, name, 1, max_size=2, lease=60,
                             state=second)
        admit(group, 3)
        with joiner.result() as other:
            assert other.step == 3
    for one in (first, second):
        train(*one)
    torch.testing.assert_close(first[0].state_dict(), second[0].state_dict(),
                               rtol=0, atol=0)
    assert first[2].get_last_lr() == second[2].get_last_lr()


def test_omitted_moments_are_reported(cluster, name):
    first, second = trainer(0), trainer(1)
    same = {"max_size": 2, "lease": 60}
    with (cluster.group(name, 1, state=first[0].parameters(), **same) as group,
          ThreadPoolExecutor(1) as pool):
        train(*first)
        joiner = pool.submit(cluster.group, name, 1,
                             state=second[0].parameters(), **same)
        with pytest.warns(RuntimeWarning, match="moments of Adam"):
            admit(group, 1)
        joiner.result().close()


@pytest.mark.parametrize("advanced", [0, 1])
def test_the_most_advanced_checkpoint_wins(cluster, name, advanced):
    def member(rank):
        step = 100 if rank == advanced else 7
        weights = np.full(1, step, "f2")
        with cluster.group(name, 2, rank=rank, lease=60, state=weights,
                           step=step) as group:
            return group.step, weights[0]

    assert both(member) == [(100, 100)] * 2


def test_naming_the_checkpoint_too_late_is_reported(cluster, name):
    def member(rank):
        with cluster.group(name, 2, rank=rank, lease=60,
                           state=np.ones(1)) as group:
            if rank != group.source:
                with pytest.raises(paramo.InvalidArgument,
                                   match=r"group\(..., step=100\)"):
                    group.reform(100)
            return group.reform(0)

    assert both(member) == [0, 0]


@pytest.mark.parametrize("options, text", [
    ({"state": {"w": np.ones((3, 2))}},
     "'w' is float64[3, 2] here and float64[2, 3] in the group"),
    ({"state": {"w": np.ones((2, 3), "f4")}}, "'w' is float32[2, 3] here"),
    ({}, "'w' is missing here"),
    ({"state": {"w": np.ones((2, 3))}, "signature": "lr: 1"},
     "'lr' is 1 here and missing in the group"),
])
def test_another_model_is_refused_and_disturbs_nobody(cluster, name, options,
                                                      text):
    with cluster.group(name, 1, max_size=2, lease=60,
                       state={"w": np.ones((2, 3))}) as group:
        with pytest.raises(paramo.InvalidArgument) as error:
            cluster.group(name, 1, max_size=2, lease=60, **options)
        assert text in error.value.message
        group.barrier()
        assert group.generation == 1


def test_members_survive_a_joiner_that_passes_the_check(cluster, name,
                                                        monkeypatch):
    """So does one whose peers have changed a shape since they joined."""
    monkeypatch.setattr(GroupState, "signature", lambda self: "")
    weights = np.ones(4)
    with (cluster.group(name, 1, max_size=2, lease=60, state=weights) as group,
          ThreadPoolExecutor(1) as pool):
        joiner = pool.submit(cluster.group, name, 1, max_size=2, lease=60,
                             state=np.zeros(5), step=9)
        assert (admit(group, 3), group.size) == (3, 1)
        assert "float64[5]" in str(joiner.exception())
    assert weights.all()


def test_a_state_dict_that_cannot_travel_is_refused_at_once(cluster, name):
    optimizer = torch.optim.SGD(nn.Linear(1, 1).parameters())
    optimizer.param_groups[0]["range"] = np.ones(2)
    with pytest.raises(paramo.InvalidArgument, match="more than tensors"):
        cluster.group(name, 1, state=optimizer)


def test_an_event_ends_the_wait_to_join(cluster, name):
    cancel = threading.Event()
    cancel.set()
    with pytest.raises(paramo.Cancelled):
        cluster.group(name, 2, _cancel=cancel)
