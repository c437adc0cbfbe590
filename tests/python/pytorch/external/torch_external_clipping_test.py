"""With dense="external", PyTorch's clipping gives the result of plain DDP."""

import contextlib
import functools
import math
from unittest import mock

import paramo
import pytest

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from external_model import STEPS, Stack, is_last_rank, one_process  # noqa: E402
from paramo.torch.cpu_group import CpuGroup  # noqa: E402
from torch import distributed, nn  # noqa: E402
from torch.nn.parallel import DistributedDataParallel  # noqa: E402
from torch.nn.utils import clip_grad_norm_, clip_grad_value_  # noqa: E402

pytest_plugins = ["external_fixtures"]
assert_close = torch.testing.assert_close

CLIPS = [
    functools.partial(clip, foreach=foreach)
    for clip in (
        functools.partial(clip_grad_norm_, max_norm=0.05),
        functools.partial(clip_grad_norm_, max_norm=0.05, norm_type=1),
        functools.partial(clip_grad_norm_, max_norm=0.05, norm_type=math.inf),
        functools.partial(clip_grad_norm_, max_norm=math.inf),
        functools.partial(clip_grad_value_, clip_value=0.02),
    )
    for foreach in (True, False)
]


class Towers(nn.Module):
    """The ranks share some rows. Only the last rank uses the table `rare`."""

    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.users = nn.Embedding(20, 3)
        self.items = nn.EmbeddingBag(12, 2)
        self.rare = nn.Embedding(5, 3)
        self.head = nn.Linear(5, 1)

    def forward(self, ids):
        users = self.users(ids[:, 0])
        if is_last_rank():
            users = users + self.rare(ids[:, 1] % 5)
        hidden = torch.cat([users, self.items(ids % 12)], 1)
        return (self.head(hidden) - 1).square().mean()


def train_towers(address, name, has_scaler):
    """Clips in another way in each step. Without a name, it is plain DDP."""
    model = Towers()
    optimizer = torch.optim.SGD(model.parameters(), 0.3)
    scaler = torch.amp.GradScaler("cpu", enabled=has_scaler)
    draws = torch.Generator().manual_seed(distributed.get_rank())
    norms = []
    with contextlib.ExitStack() as stack:
        if name:
            cluster = stack.enter_context(paramo.connect(address))
            optimizer = remote.distribute(
                model, optimizer, cluster, name=name, dense="external"
            )
            stack.push(optimizer)
        wrapped = DistributedDataParallel(model, find_unused_parameters=True)
        for clip in CLIPS:
            optimizer.zero_grad()
            ids = torch.randint(20, (6, 2), generator=draws)
            scaler.scale(wrapped(ids)).backward()
            scaler.unscale_(optimizer)
            norms.append(clip(model.parameters()))
            scaler.step(optimizer)
            scaler.update()
        return norms, dict(model.state_dict())


@pytest.mark.parametrize(("size", "has_scaler"), [(2, True), (3, False)])
def test_each_kind_of_clipping_equals_ddp(
    ranks, address, name, size, has_scaler
):
    expected = ranks.run(size, train_towers, address, None, has_scaler)
    found = ranks.run(size, train_towers, address, name, has_scaler)
    assert_close(found, expected)
    assert_close(found[0], found[-1], rtol=0, atol=0)


def clip_all(model, foreach=None):
    clip_grad_norm_(model.parameters(), 0.05, foreach=foreach)


def clip_table(model):
    """A pipeline's stages share only the table."""
    clip_grad_norm_(model.items.parameters(), 0.05)
    clip_grad_value_(model.items.parameters(), 0.005)


def train_stack(kind, address, name, clip):
    with Stack(kind, address, name) as run:
        for ids in STEPS:
            run.optimizer.zero_grad()
            run.backward(run.own(ids))
            clip(run.model)
            run.optimizer.step()
            run.scheduler.step()
        return run.weights()


@pytest.mark.parametrize(
    ("kind", "clip"),
    [
        ("fsdp", clip_all),
        ("fsdp", functools.partial(clip_all, foreach=True)),
        ("tp", clip_table),
        ("pp-tied", clip_table),
    ],
)
def test_clipping_under_a_wrapper_equals_one_process(
    ranks, address, name, kind, clip
):
    expected = one_process(STEPS, after_backward=clip)
    for found in ranks.run(2, train_stack, kind, address, name, clip):
        assert_close(found, {key: expected[key] for key in found})


def measure(address, name):
    """Both ranks use the rows 1 and 2, and one row of their own."""
    spy = mock.patch.object(
        CpuGroup, "sum", autospec=True, side_effect=CpuGroup.sum
    )
    with Stack("ddp", address, name) as run, spy as sums:
        ids = torch.tensor([1, 2, 3 + distributed.get_rank()])
        run.model.items(ids).sum().backward()
        exact = clip_grad_norm_(run.model.parameters(), math.inf)
        cheap = run.optimizer.clip_grad_norm_(math.inf)
        run.optimizer.zero_grad()
    sent = [x.args[1].numel() for x in sums.call_args_list]
    return exact.item(), cheap.item(), sent


def test_only_shared_rows_pass_between_ranks(ranks, address, name):
    for exact, cheap, sent in ranks.run(2, measure, address, name):
        assert exact == pytest.approx(math.sqrt(8 * 1**2 + 8 * 0.5**2))
        assert cheap == pytest.approx(math.sqrt(24 * 0.5**2))
        assert sent == [8, 2, 2]  # two rows, and then each rank's norm


def clip_hashed_keys(address, name):
    with paramo.connect(address) as cluster:
        table = remote.Embedding(
            None, 1, cluster=cluster, name=name, init=paramo.Zeros()
        )
        plain = torch.optim.SGD(table.parameters(), 1)
        options = {"name": name, "dense": "external"}
        with remote.distribute(table, plain, cluster, **options) as optimizer:
            keys = torch.tensor([-(10**12), 10**12])
            weights = [[2.0, 8.0], [4.0]][optimizer.rank]
            rows = table(keys[: len(weights)])[:, 0]
            (rows * torch.tensor(weights)).sum().backward()
            norm = clip_grad_norm_(table.parameters(), 1)
            clip_grad_value_(table.parameters(), 0.7)
            optimizer.step()
            return norm.item(), *table(keys)[:, 0].tolist()


def test_hashed_keys_are_clipped_by_their_mean(ranks, address, name):
    """The mean gradient is (3, 4)."""
    for found in ranks.run(2, clip_hashed_keys, address, name):
        assert found == pytest.approx((5, -0.6, -0.7), 1e-5)


def clip_other_tables(address, name):
    model = Towers()
    plain = torch.optim.SGD(model.parameters(), 0.3)
    with (
        paramo.connect(address) as cluster,
        remote.distribute(model, plain, cluster, name=name, dense="external"),
        pytest.raises(paramo.InvalidArgument, match="same parameters"),
    ):
        table = model.users if is_last_rank() else model.items
        clip_grad_norm_(table.parameters(), 1)


def test_ranks_that_clip_different_tables_are_refused(ranks, address, name):
    ranks.run(2, clip_other_tables, address, name)
