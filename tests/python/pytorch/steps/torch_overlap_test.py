"""With `staleness=1`, the next forward pass does not wait for the push."""

import concurrent.futures
import functools
import threading

import paramo
import pytest
from paramo import _core
from support.jobs import run_workers
from support.storage_cluster import StorageCluster
from support.waiting import TIMEOUT, wait_until

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from paramo.internal import Link, Membership  # noqa: E402
from paramo.torch.step.pending import PendingStep  # noqa: E402
from pytorch.fixtures.placed_model import (  # noqa: E402
    BATCHES,
    PLACEMENTS,
    Trainer,
)
from support.replicas import await_save  # noqa: E402


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with StorageCluster(tmp_path_factory.mktemp("nodes")) as nodes:
        nodes.start()
        _core.enable_fault_points(str(nodes.faults.directory))
        yield nodes


def start(placement, cluster, **options):
    wrap = functools.partial(PLACEMENTS[placement], cluster=cluster, **options)
    return Trainer(wrap)


@pytest.mark.parametrize(
    ("point", "label"),
    [("server.push.responding", None), ("client.push.encoding", "a")],
)
@pytest.mark.parametrize(
    ("placement", "workers"), [("servers", 1), ("job", 2), ("hybrid", 2)]
)
def test_the_next_passes_run_while_the_push_is_held(
    nodes, name, placement, workers, point, label
):
    holds = []
    hold = threading.Barrier(
        workers, lambda: holds.append(nodes.faults.hold(point)), TIMEOUT
    )
    release = threading.Barrier(
        workers, lambda: (holds[0].wait(), holds[0].release()), TIMEOUT
    )

    def work(cluster, _):
        run = start(placement, cluster, name=name, workers=workers, run=label)
        sampler = remote.Sampler(24 * workers, 2, workers=workers)
        loader = torch.utils.data.DataLoader(
            list(range(24)) * workers, batch_sampler=sampler
        )
        with run.optimizer as optimizer:
            for ids in optimizer.batches(
                optimizer.prefetch(loader, staleness=1)
            ):
                optimizer.zero_grad()
                run.model(ids).backward()
                if optimizer.steps == 5:
                    optimizer._paramo_run.pipeline.steps.drain()
                    await_save(optimizer)  # its push must not be the held one
                    hold.wait()
                elif optimizer.steps == 6:
                    release.wait()
                optimizer.step()
            return optimizer.steps

    try:
        assert run_workers(nodes.address, workers, work) == [12] * workers
    finally:
        holds[0].release()


def test_a_small_step_without_a_job_follows_the_push_before(
    nodes, name, monkeypatch
):
    """On a shard that its push misses, its pull would overtake that push."""

    def release(call, seconds):
        hold.release()
        return is_answered(call, seconds)

    is_answered = PendingStep.is_answered
    with paramo.connect(nodes.address) as cluster:
        run = start("servers", cluster, name=name).train(BATCHES[:4])
        await_save(run.optimizer)
        batches = iter(run.optimizer.prefetch(BATCHES[4:], staleness=2))
        with run.optimizer, nodes.faults.hold("server.push.received") as hold:
            run.train([next(batches)])
            hold.wait()
            monkeypatch.setattr(PendingStep, "is_answered", release)
            run.optimizer.zero_grad()
            run.optimizer.step()  # it has no gradient, and only pulls
            with pytest.raises(OSError):  # the step has released the push
                hold.allow()
            batches.close()
            expected = Trainer().train(BATCHES[:5]).model.out.bias
            torch.testing.assert_close(run.model.out.bias, expected)


def test_a_snapshot_of_the_hybrid_waits_for_a_peers_push(
    nodes, name, monkeypatch
):
    """Each step adds 1 to a row and to a dense weight."""
    is_held, worker = threading.Event(), threading.local()
    # The first five steps of rank 0, and the first four of rank 1, may pass.
    hold = nodes.faults.hold("run.step.sending", allowed=9)
    await_rounds, start_step = Membership.await_rounds, Link.start_step
    monkeypatch.setattr(
        Membership,
        "await_rounds",
        lambda *args: (hold.release(), await_rounds(*args)),
    )

    def start_in_turn(*args):
        if worker.is_last:
            wait_until(lambda: hold.arrivals == 9)
        start_step(*args)

    monkeypatch.setattr(Link, "start_step", start_in_turn)

    def build():
        table = torch.nn.Embedding(1, 1, _weight=torch.zeros(1, 1))
        dense = torch.nn.ParameterList([torch.zeros(1)])
        return torch.nn.ModuleList([table, dense])

    def work(cluster, _):
        model = build()
        plain = torch.optim.SGD(model.parameters(), 1)
        options = {"name": name, "workers": 2}
        with PLACEMENTS["hybrid"](model, plain, cluster, **options) as run:
            for ids in run.prefetch(torch.zeros(8, 1).long(), staleness=1):
                run.zero_grad()
                (-model[0](ids).sum() - model[1][0].sum()).backward()
                worker.is_last = run.steps == 4 and run.rank == 1
                run.step()
                if run.steps == 5 and run.rank == 0:
                    is_held.set()
                    group = run._paramo_run.placement.team.member.group
                    wait_until(group._core.snapshot_pending)

    with (
        paramo.connect(nodes.address) as cluster,
        concurrent.futures.ThreadPoolExecutor() as threads,
        hold,
    ):
        training = threads.submit(run_workers, nodes.address, 2, work)
        assert is_held.wait(TIMEOUT)
        hold.wait()
        cluster.models.copy(name, f"{name}-copy")
        training.result()
        remote.attach(model := build(), f"{name}-copy", cluster)
        assert model[0](torch.tensor([0])).item() == model[1][0].item() == 5
