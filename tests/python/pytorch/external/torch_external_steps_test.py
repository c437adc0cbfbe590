"""With dense="external", the ranks take and skip each step together."""

import contextlib
import copy
from unittest import mock

import paramo
import pytest

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from external_model import (  # noqa: E402
    STEPS,
    Net,
    Stack,
    is_last_rank,
    loss_of,
    one_process,
    plain_optimizer,
)
from torch import distributed, nn  # noqa: E402
from torch.distributed import pipelining  # noqa: E402
from torch.distributed.fsdp import fully_shard  # noqa: E402
from torch.nn.parallel import DistributedDataParallel  # noqa: E402

pytest_plugins = ["external_fixtures"]


def assert_all_equal(results, expected, **tolerance):
    for found in results:
        own = {key: expected[key] for key in found}
        torch.testing.assert_close(found, own, **tolerance)
    assert set().union(*results) == set(expected)


def accumulate(kind, address, name):
    with Stack(kind, address, name) as run:
        optimizer, loader = run.optimizer, run.loader(batch=4)
        for first, last in optimizer.batches(
            optimizer.prefetch(loader), accumulate=2
        ):
            optimizer.zero_grad()
            with getattr(run.module, "no_sync", contextlib.nullcontext)():
                run.backward(first, lambda loss: loss / 2)
            run.backward(last, lambda loss: loss / 2)
            optimizer.step()
            run.scheduler.step()
        return run.weights()


@pytest.mark.parametrize(
    ("kind", "size"),
    [("ddp", 2), pytest.param("tp", 4, marks=pytest.mark.soak)],
)
def test_accumulation_equals_one_process(ranks, address, name, kind, size):
    results = ranks.run(size, accumulate, kind, address, name)
    assert_all_equal(results, one_process(STEPS))


def leave_twice(kind, address, name, has_sampler):
    with Stack(kind, address, name) as run:
        own = run.loader() if has_sampler else map(run.own, STEPS)
        for limit in 2, 3, None:
            for ids in run.optimizer.batches(run.optimizer.prefetch(own)):
                if run.optimizer.steps == limit:
                    break
                run.step(ids)
        assert run.optimizer.epoch == 1
        return run.weights()


@pytest.mark.parametrize("has_sampler", [False, True])
@pytest.mark.parametrize("kind", ["ddp", "tp"])
def test_all_ranks_continue_after_a_break(
    ranks, address, name, kind, has_sampler
):
    results = ranks.run(2, leave_twice, kind, address, name, has_sampler)
    assert_all_equal(results, one_process(STEPS))


def with_autocast(address, name):
    with Stack("ddp", address, name) as run:
        for ids in STEPS:  # the same on both ranks, so 16-bit sums are too
            run.optimizer.zero_grad()
            with torch.autocast("cpu"):
                loss = loss_of(run.module(ids=ids))
            loss.backward()
            run.optimizer.step()
        return run.weights()


def test_autocast_equals_one_process(ranks, address, name):
    model = Net()
    plain, _ = plain_optimizer(model)
    for ids in STEPS:
        plain.zero_grad()
        with torch.autocast("cpu"):
            loss = loss_of(model(ids=ids))
        loss.backward()
        plain.step()
    results = ranks.run(2, with_autocast, address, name)
    assert_all_equal(results, model.state_dict())


def compiled(kind, address, name):
    backend = "aot_eager_default_partitioner"  # the other one imports Inductor
    with Stack(kind, address, name) as run:
        run.module = torch.compile(run.module, backend=backend)
        for ids in run.optimizer.prefetch(list(map(run.own, STEPS))):
            run.step(ids)
        return run.weights()


@pytest.mark.parametrize("kind", ["ddp", "fsdp-dense"])
def test_a_compiled_model_equals_one_process(ranks, address, name, kind):
    results = ranks.run(2, compiled, kind, address, name)
    assert_all_equal(results, one_process(STEPS))


def poison(run):
    """Gives only the last rank's table a gradient that is not finite."""
    if is_last_rank():
        (run.model.items(STEPS[0]).sum() * torch.inf).backward()


def with_scaler(kind, address, name, unscales):
    scaler = torch.amp.GradScaler("cpu", init_scale=64)
    with Stack(kind, address, name) as run:
        for index, ids in enumerate(STEPS):
            run.optimizer.zero_grad()
            run.backward(run.own(ids), scaler.scale)
            if index == 2:
                poison(run)
            if unscales:
                scaler.unscale_(run.optimizer)
            scaler.step(run.optimizer)
            scaler.update()
            run.scheduler.step()
        assert scaler.get_scale() == 32
        return run.weights()


@pytest.mark.parametrize(
    ("kind", "unscales"), [("ddp", False), ("fsdp", True), ("tp", False)]
)
def test_an_overflow_on_one_rank_skips_the_step_on_all(
    ranks, address, name, kind, unscales
):
    results = ranks.run(2, with_scaler, kind, address, name, unscales)
    assert_all_equal(results, one_process([*STEPS[:2], None, *STEPS[3:]]))


def fail_on_one_rank(kind, address, name):
    def refuse(*_):
        if is_last_rank():
            raise MemoryError

    with Stack(kind, address, name) as run:
        optimizer = run.optimizer
        for index, ids in enumerate(optimizer.batches(run.loader())):
            optimizer.zero_grad()
            run.backward(ids)
            with contextlib.ExitStack() as stack:
                if index == 1:
                    poison(run)
                    error = pytest.raises(paramo.InvalidArgument, match="NaN")
                    stack.enter_context(error)
                elif index == 2:
                    stack.enter_context(
                        run.plain.register_step_post_hook(refuse)
                    )
                    own = MemoryError if is_last_rank() else paramo.Aborted
                    stack.enter_context(pytest.raises(own))
                elif index == 4 and is_last_rank():
                    continue
                elif index == 4:
                    skips = pytest.warns(match="left out step")
                    stack.enter_context(skips)
                optimizer.step()
            if index not in (1, 2, 4):
                run.scheduler.step()
        return run.weights()


@pytest.mark.parametrize("kind", ["ddp", "fsdp"])
def test_all_ranks_skip_a_step_that_one_fails_or_leaves_out(
    ranks, address, name, kind
):
    results = ranks.run(2, fail_on_one_rank, kind, address, name)
    assert_all_equal(results, one_process([STEPS[x] for x in (0, 3, 5)]))


def refuse_one_rank(address, name):
    refusal = paramo.ResourceExhausted("no room")
    with Stack("ddp", address, name) as run:
        run.step(run.own(STEPS[0]))
        with (
            mock.patch(
                "paramo.torch.step.pipeline._admit",
                return_value=refusal if is_last_rank() else None,
            ),
            pytest.raises(type(refusal) if is_last_rank() else paramo.Aborted),
        ):
            run.step(run.own(STEPS[1]))
        run.step(run.own(STEPS[2]))
        return run.weights()


def test_no_rank_takes_a_step_for_which_one_lacks_room(ranks, address, name):
    results = ranks.run(2, refuse_one_rank, address, name)
    assert_all_equal(results, one_process([STEPS[0], STEPS[2]]))


def prefetch_on_sharers(address, name):
    with Stack("tp", address, name) as run:
        optimizer, calls = run.optimizer, []
        loader = optimizer.prefetch(run.loader(4), staleness=1)
        for ids in optimizer.batches(loader):
            optimizer.zero_grad()
            before = run.cluster.stats["calls"]
            run.backward(ids)
            calls.append(run.cluster.stats["calls"] - before)
            optimizer.step()
        return calls[4:], run.weights()


def test_ranks_that_share_a_batch_prefetch_the_same_rows(ranks, address, name):
    results = ranks.run(2, prefetch_on_sharers, address, name)
    (calls, first), (other_calls, second) = results
    assert calls == other_calls == [0] * 8
    assert first["head.weight"].equal(second["head.weight"])


def in_wrong_order(address, name):
    def start(model, plain=None, **options):
        plain = plain or plain_optimizer(model)[0]
        options |= {"name": name, "existing": "reset", "dense": "external"}
        return remote.distribute(model, plain, cluster, **options)

    def refused(cause):
        shown = f"(?s){cause}.*1. parallelize_module.*4. DistributedData"
        return pytest.raises(paramo.InvalidArgument, match=shown)

    mesh = distributed.init_device_mesh("cpu", (2,))
    with paramo.connect(address) as cluster:
        with refused("already holds the embeddings"):
            start(DistributedDataParallel(Net()))
        for tables in None, "items":
            with refused("has already sharded 'items'"):
                start(fully_shard(Net(), mesh=mesh), tables=tables)
        plain, _ = plain_optimizer(model := Net())
        fully_shard(model.body, mesh=mesh)
        with refused("sharding has since replaced"):
            start(model, plain)
        for part in "", "body":
            with refused("after distribute"), start(model := Net()) as run:
                fully_shard(model.get_submodule(part), mesh=mesh)
                loss_of(model(ids=STEPS[0])).backward()
                run.step()
        with refused("already holds"), start(model := Net()):
            DistributedDataParallel(nn.Sequential(model))(None)
        diverges = pytest.raises(paramo.InvalidArgument, match="would diverge")
        with diverges, start(model := Net()) as run:
            loss_of(model(ids=STEPS[run.rank])).backward()
            run.step()
        with pytest.raises(paramo.InvalidArgument, match="values of run="):
            start(Net(), run=f"day {distributed.get_rank()}")
    with (
        pytest.raises(paramo.InvalidArgument, match="different ids"),
        Stack("tp", address, name, existing="reset") as run,
    ):
        run.step(STEPS[distributed.get_rank()])


def test_a_wrong_order_of_calls_shows_the_right_one(ranks, address, name):
    ranks.run(2, in_wrong_order, address, name)


def slip(address, name):
    with Stack("ddp", address, name) as run:
        with pytest.raises(paramo.InvalidArgument, match="remove join"):
            with run.module.join():
                run.backward(STEPS[0])
        run.module = DistributedDataParallel(run.model)
        nn.init.constant_(run.model.items.weight, 1 + distributed.get_rank())
        assert (run.model.items(STEPS[0]) == 1).all()
        run.backward(STEPS[0])
        for grad in (
            run.model.items.weight.grad,
            run.model.items.weight.grad.data,
        ):
            with pytest.raises(paramo.InvalidArgument, match="clip_grad_value"):
                grad.clamp_(-0.1, 0.1)
        with pytest.raises(paramo.InvalidArgument, match="another optimizer"):
            torch.optim.Adagrad(run.model.parameters()).step()


def test_slips_are_not_silent(ranks, address, name):
    ranks.run(2, slip, address, name)


def train_traced(address, name):
    class Chain(nn.Module):
        def __init__(self, net):
            super().__init__()
            self.items, self.body, self.head = net.items, net.body, net.head

        def forward(self, ids):
            return self.head(self.body(self.items(ids[:, :3])).mean(1))

    model, rank = Chain(Net()), distributed.get_rank()
    split = {"head": pipelining.SplitPoint.BEGINNING}
    pipe = pipelining.pipeline(model, (STEPS[0][:4],), split_spec=split)
    stage = pipe.get_stage_module(rank)
    with paramo.connect(address) as cluster:
        options = {"name": name, "dense": "external", "tables": "items"}
        with pytest.raises(paramo.InvalidArgument, match="traced pipeline"):
            remote.distribute(
                stage, plain_optimizer(stage)[0], cluster, **options
            )
        if not rank:
            stage.items = model.items
        plain, scheduler = plain_optimizer(stage)
        with remote.distribute(stage, plain, cluster, **options) as optimizer:
            built = pipe.build_stage(rank, torch.device("cpu"))
            schedule = pipelining.ScheduleGPipe(built, 2, loss_fn=loss_of)
            for ids in optimizer.batches(STEPS):
                optimizer.zero_grad()
                schedule.step(target=ids) if rank else schedule.step(ids)
                optimizer.step()
                scheduler.step()
            return copy.deepcopy(dict(stage.state_dict()))


def test_a_traced_pipeline_equals_one_process(ranks, address, name):
    results = ranks.run(2, train_traced, address, name)
    assert_all_equal(results, one_process(STEPS, is_tied=False))


def train_alone(address, name):
    model = Net()
    plain, scheduler = plain_optimizer(model)
    with (
        paramo.connect(address) as cluster,
        remote.distribute(model, plain, cluster, name=name, dense="external")
        as optimizer,
    ):  # fmt: skip
        for ids in optimizer.batches(STEPS):
            optimizer.zero_grad()
            loss_of(model(ids=ids)).backward()
            optimizer.step()
            scheduler.step()
        with pytest.raises(paramo.InvalidArgument, match="was wrapped"):
            plain.step()
        return copy.deepcopy(dict(model.state_dict()))


def test_one_process_needs_no_process_group(address, name):
    assert_all_equal([train_alone(address, name)], one_process(STEPS))


def start_with_own_release(address, name):
    release = f"0.{distributed.get_rank()}"
    with (
        mock.patch("paramo.torch.cpu_group._RELEASE", release),
        pytest.raises(paramo.FailedPrecondition) as raised,
        Stack("ddp", address, name),
    ):
        pass
    return raised.value.message


def test_ranks_of_different_releases_are_refused(ranks, address, name):
    for message in ranks.run(2, start_with_own_release, address, name):
        assert "another release" in message
