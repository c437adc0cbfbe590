"""The order among streams: the test device's checks, and programs that use
several streams. conftest.py fails each test in which the device found a race.
"""

import contextlib
import copy
import functools
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

torch = pytest.importorskip("torch")

from batch_kinds import each_kind  # noqa: E402, F401
from counting_device import (  # noqa: E402
    DEVICE,
    capturing,
    counting,
    needs_counts,
    take_races,
    touch,
)
from torch import Tensor, nn  # noqa: E402

import paramo  # noqa: E402
import paramo.torch as remote  # noqa: E402

ROWS, DIM = 12, 4
backend = getattr(torch, DEVICE.type)
placements = pytest.mark.parametrize(
    "dense", ["servers", "allreduce", "external"]
)


@pytest.fixture
def main() -> torch.Stream:
    return backend.current_stream()


@pytest.fixture
def side() -> torch.Stream:
    return backend.Stream()


def ones(*shape: int) -> Tensor:
    return torch.ones(shape, device=DEVICE)


@contextlib.contextmanager
def raises_race(pattern: str) -> Iterator[None]:
    with pytest.raises(RuntimeError, match=pattern):
        yield
    assert len(take_races()) == 1


@needs_counts
class TestTheDevice:
    def test_a_read_must_wait_for_a_write(self, main, side):
        values = ones(2)
        with backend.stream(side):
            with raises_race("neg .reads.* not wait for .*fill_ .writes"):
                values.neg()
            side.wait_stream(main)
            assert values.neg().tolist() == [-1, -1]

    def test_a_write_must_wait_for_a_read(self, main, side):
        values = ones(2)
        side.wait_stream(main)
        with backend.stream(side):
            values.neg()
        values.abs()  # reads need no order
        with raises_race("copy .writes.* not wait for .*neg .reads"):
            values.copy_(ones(2))
        main.wait_stream(side)
        values.zero_()

    def test_an_event_covers_only_earlier_work(self, main, side):
        early = ones(2)
        side.wait_event(main.record_event())
        late = ones(2)
        with backend.stream(side):
            early.neg()
            with raises_race("does not wait"):
                late.neg()
        main.wait_stream(side)

    def test_order_passes_through_streams_and_the_host(self, main, side):
        values, third = ones(2), backend.Stream()
        third.wait_stream(main)
        side.wait_stream(third)
        with backend.stream(side):
            values.add_(1)
        side.synchronize()
        assert values.tolist() == [2, 2]

    @pytest.mark.parametrize("axis", [0, 1])
    def test_only_overlapping_parts_race(self, main, side, axis):
        values = ones(4, 4)
        side.wait_stream(main)
        values.narrow(axis, 0, 2).zero_()
        with backend.stream(side):
            values.narrow(axis, 2, 2).zero_()
            with raises_race("does not wait"):
                values.narrow(axis, 1, 2).zero_()
        main.wait_stream(side)

    def test_new_memory_may_be_in_use_on_its_stream(self, main, side):
        ones(2)  # CUDA would hand out this memory again
        values = torch.empty(2, device=DEVICE)
        with backend.stream(side), raises_race("not wait for the allocation"):
            values.zero_()
        main.wait_stream(side)

    @pytest.mark.parametrize(
        "remedy", [None, "record", "wait", "late wait", "synchronize"]
    )
    def test_freed_memory_must_be_out_of_use(self, main, side, remedy):
        values = ones(2)
        side.wait_stream(main)
        with backend.stream(side):
            values.neg()
        if remedy == "record":
            values[1:].record_stream(side)
        elif remedy == "wait":
            main.wait_stream(side)
        elif remedy == "synchronize":
            side.synchronize()
        del values
        if remedy == "late wait":
            main.wait_stream(side)
        ones(2)  # CUDA would hand out the same memory
        found = ["without record_stream" in x for x in take_races()]
        assert found == ([] if remedy else [True])

    def test_an_outside_kernel_can_race(self, main, side):
        source, result = ones(2), ones(2)
        side.wait_stream(main)
        with backend.stream(side):
            touch(reads=[source], writes=[result])
        touch(reads=[source], writes=[])
        with raises_race("not wait for an outside kernel .writes"):
            touch(reads=[result], writes=[])
        main.wait_stream(side)

    def test_a_download_needs_a_wait_that_covers_it(self, main, side):
        before = main.record_event()
        host = ones(2).to("cpu", non_blocking=True)
        after = main.record_event()
        with counting() as counts:
            before.synchronize()
            side.synchronize()
            assert before.query()
            assert not after.query() and not main.query()
            assert host.isnan().all()
            side.wait_event(after)
            side.record_event().synchronize()
            assert after.query() and main.query()
            assert host.tolist() == [1, 1]
        assert counts.waits == 3

    def test_each_thread_has_its_own_current_stream(self, side):
        with backend.stream(side), ThreadPoolExecutor(1) as pool:
            other = pool.submit(backend.current_stream).result()
            assert backend.current_stream() == side
        assert other == backend.current_stream() == backend.default_stream()

    def test_autograd_orders_the_streams_of_its_nodes(self, main, side):
        weight = ones(2).requires_grad_()
        doubled = weight * 2
        side.wait_stream(main)
        with backend.stream(side):
            shifted = doubled + 1
        main.wait_stream(side)
        (shifted + doubled).sum().backward()
        shifted.record_stream(main)
        assert weight.grad.tolist() == [4, 4]

    def test_the_host_cannot_wait_during_a_capture(self):
        with capturing():
            assert backend.is_current_stream_capturing()
            with pytest.raises(RuntimeError, match="capturing"):
                ones(1).item()
        assert not backend.is_current_stream_capturing()


def keep_busy() -> None:
    """Delays a GPU's current stream by some 20 ms, so that a race shows."""
    if DEVICE.type == "cuda":
        torch.cuda._sleep(40_000_000)


class Towers(nn.Module):
    """`program(model, ids)` is the forward pass. Each program is correct in
    plain PyTorch, which the test device checks while the oracle runs."""

    def __init__(self, program: Callable[..., Tensor], seed: int = 0) -> None:
        super().__init__()
        torch.manual_seed(seed)
        self.program = program
        self.users = nn.EmbeddingBag(ROWS, DIM, mode="sum")
        self.items = nn.EmbeddingBag(ROWS, DIM, mode="sum")
        self.left, self.right = nn.Linear(DIM, 2), nn.Linear(DIM, 2)
        self.gain = nn.Parameter(torch.ones(()))

    def forward(self, ids: Tensor) -> Tensor:
        return self.program(self, ids)


@functools.cache
def branch_stream() -> torch.Stream:
    return backend.Stream()


def fork() -> torch.Stream:
    branch_stream().wait_stream(backend.current_stream())
    return branch_stream()


def join(user: Tensor, item: Tensor, *inputs: Tensor) -> Tensor:
    """Ends the branch that has computed `item` from the main stream's `inputs`.
    The backward pass uses all of them again."""
    backend.current_stream().wait_stream(branch_stream())
    item.record_stream(backend.current_stream())
    for tensor in inputs:
        tensor.record_stream(branch_stream())
    return (user * item).sum(1)


def one_stream(model: Towers, ids: Tensor) -> Tensor:
    users, items = model.users(ids[0]), model.items(ids[1])
    return (model.left(users) * model.right(items)).sum(1)


def branch_uses_other_output(model: Towers, ids: Tensor) -> Tensor:
    users, items = model.users(ids[0]), model.items(ids[1])
    branch = fork()
    keep_busy()
    user = model.left(users)
    with backend.stream(branch):
        item = model.right(items)
    return join(user, item, items)


def branch_uses_same_output(model: Towers, ids: Tensor) -> Tensor:
    items = model.items(ids[1])
    branch = fork()
    keep_busy()
    user = model.left(items)
    with backend.stream(branch):
        item = model.right(items)
    return join(user, item, items)


def branch_uses_view(model: Towers, ids: Tensor) -> Tensor:
    users, items = model.users(ids[0]), model.items(ids[1])
    branch = fork()
    keep_busy()
    columns = items[:, 1:3]
    with backend.stream(branch):
        item = columns.tanh()
    return join(model.left(users), item, items)


def branch_uses_output_first(model: Towers, ids: Tensor) -> Tensor:
    users, items = model.users(ids[0]), model.items(ids[1])
    with backend.stream(fork()):
        keep_busy()
        item = model.right(items)
    return join(model.left(users), item, items)


def branch_calls_table(model: Towers, ids: Tensor) -> Tensor:
    """The main stream uses its output while the branch computes its ids."""
    with backend.stream(branch := fork()):
        keep_busy()
        items = model.items(ROWS - 1 - ids[1])
    user = model.left(model.users(ids[0]))
    with backend.stream(branch):
        item = model.right(items)
    return join(user, item, ids)


def branch_calls_weighted_table(model: Towers, ids: Tensor) -> Tensor:
    with backend.stream(branch := fork()):
        keep_busy()
        weights = model.gain * ones(*ids[1].shape)
        items = model.items(ids[1], per_sample_weights=weights)
    user = model.left(model.users(ids[0]))
    with backend.stream(branch):
        item = model.right(items)
    return join(user, item, ids)


BRANCHES = [
    branch_uses_other_output,
    branch_uses_same_output,
    branch_uses_view,
    branch_uses_output_first,
]
TOWERS = [branch_calls_table, branch_calls_weighted_table]


def make_batches(count: int) -> list[Tensor]:
    """Each has two tables' ids for five bags, and is ready for any stream."""
    random = torch.Generator().manual_seed(1)
    ids = torch.randint(ROWS, (count, 2, 5, 3), generator=random)
    return [x.to(DEVICE) for x in ids]


def sgd(model: nn.Module) -> torch.optim.SGD:
    return torch.optim.SGD(model.parameters(), 0.01)


def train(model, optimizer, batches, parts: int = 1) -> dict[str, Tensor]:
    """Returns the weights. Until then, this loop never waits for the device."""
    for number, ids in enumerate(batches, 1):
        model(ids).tanh().mean().backward()
        if number % parts == 0:
            optimizer.step()
            optimizer.zero_grad()
    return {k: x.to("cpu", copy=True) for k, x in model.state_dict().items()}


def train_plain(program, batches, parts: int = 1) -> dict[str, Tensor]:
    model = Towers(program).to(DEVICE)
    return train(model, sgd(model), batches, parts)


@contextlib.contextmanager
def distributed(program, cluster, name, dense="servers"):
    """Yields a model and its optimizer."""
    model = Towers(program).to(DEVICE)
    options = {"name": name, "dense": dense}
    with remote.distribute(model, sgd(model), cluster, **options) as optimizer:
        yield model, optimizer


def store(program, cluster, name) -> tuple[Towers, Towers]:
    """Returns a copy of a stored model, and a model with other weights."""
    stored = Towers(program)
    plain = copy.deepcopy(stored)
    remote.distribute(stored, sgd(stored), cluster, name=name).close()
    return plain.to(DEVICE), Towers(program, seed=1).to(DEVICE)


@torch.no_grad()
def predict(model: Towers, ids: Tensor) -> Tensor:
    return model(ids).cpu()


def predict_on_new_stream(model: Towers, ids: Tensor) -> Tensor:
    with backend.stream(backend.Stream()):
        return predict(model, ids)


@pytest.mark.parametrize("program", BRANCHES)
@pytest.mark.usefixtures("kind")
def test_a_stream_may_fork_after_the_calls(cluster, name, program):
    batches = make_batches(3)
    expected = train_plain(program, batches)
    with distributed(program, cluster, name) as run:
        torch.testing.assert_close(train(*run, batches), expected)


@placements
@pytest.mark.parametrize("program", TOWERS)
@pytest.mark.usefixtures("kind")
def test_towers_may_run_on_their_own_streams(cluster, name, program, dense):
    batches = make_batches(3)
    expected = train_plain(program, batches)
    with distributed(program, cluster, name, dense) as run:
        torch.testing.assert_close(train(*run, batches), expected)


@placements
@pytest.mark.usefixtures("kind")
def test_a_whole_loop_may_run_on_another_stream(cluster, name, side, dense):
    batches = make_batches(6)
    expected = train_plain(one_stream, batches, parts=2)
    keep_busy()  # work that strays to the default stream comes too late
    with (
        backend.stream(side),
        distributed(one_stream, cluster, name, dense) as (model, optimizer),
    ):
        found = train(model, optimizer, optimizer.prefetch(batches), parts=2)
    torch.testing.assert_close(found, expected)


@pytest.mark.usefixtures("kind")
def test_threads_may_evaluate_on_their_own_streams(cluster, name):
    """One thread uses its outputs while those of the other are still unused."""
    batches, plain = make_batches(2), Towers(one_stream).to(DEVICE)
    train(plain, sgd(plain), batches)
    streams = backend.Stream(), backend.Stream()

    @torch.no_grad()
    def look_up(model: Towers, index: int) -> Tensor:
        with backend.stream(streams[index]):
            keep_busy()
            return model.items(ROWS - 1 - batches[index][1])

    def read(output: Tensor, index: int) -> Tensor:
        with backend.stream(streams[index]):
            return output.neg().cpu()

    def evaluate(model: Towers) -> list[Tensor]:
        with ThreadPoolExecutor(1) as other:
            theirs = other.submit(look_up, model, 1).result()
            own = read(look_up(model, 0), 0)
            return [own, other.submit(read, theirs, 1).result()]

    with distributed(one_stream, cluster, name) as (model, optimizer):
        train(model, optimizer, batches)
        torch.testing.assert_close(evaluate(model), evaluate(plain))
        with ThreadPoolExecutor(4) as pool:
            evaluation = functools.partial(predict_on_new_stream, model)
            found = list(pool.map(evaluation, batches * 8))
    torch.testing.assert_close(found, [predict(plain, x) for x in batches] * 8)


@pytest.mark.parametrize("program", BRANCHES + TOWERS)
@pytest.mark.usefixtures("kind")
def test_an_attached_model_may_use_several_streams(cluster, name, program):
    plain, served = store(program, cluster, name)
    with remote.attach(served, name, cluster):
        for ids in make_batches(2):
            expected = predict(plain, ids)
            torch.testing.assert_close(predict(served, ids), expected)


def test_any_stream_may_serve_when_attach_returns(cluster, name):
    plain, served = store(one_stream, cluster, name)
    (ids,) = make_batches(1)
    for table in served.users, served.items:
        table.cpu()  # `attach` would wait for their download
    keep_busy()
    with remote.attach(served, name, cluster):
        found = predict_on_new_stream(served, ids)
    torch.testing.assert_close(found, predict(plain, ids))


@pytest.mark.filterwarnings("ignore:The CUDA Graph is empty")
@pytest.mark.parametrize("is_attached", [False, True])
def test_a_lookup_in_a_capture_is_refused(cluster, name, is_attached):
    (ids,) = make_batches(1)
    with contextlib.ExitStack() as stack:
        if is_attached:
            _, model = store(one_stream, cluster, name)
            stack.enter_context(remote.attach(model, name, cluster))
        else:
            run = distributed(one_stream, cluster, name)
            model, _ = stack.enter_context(run)
        before = predict(model, ids)
        with (
            capturing(),
            pytest.raises(paramo.InvalidArgument, match="CUDA graph"),
        ):
            model.items(ids[1])
        torch.testing.assert_close(predict(model, ids), before)
