"""Versions from a training loop, for every placement of the dense layers."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.local_cluster import PatientCluster

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

from support.replicas import WAIT, await_save, die, in_threads  # noqa: E402
from torch import nn  # noqa: E402
from torch.utils.data import DataLoader  # noqa: E402

from paramo.torch import Sampler, attach, distribute, replicate  # noqa: E402
from paramo.torch.model.store import VALUE, ModelStore  # noqa: E402
from paramo.torch.model.values import encode  # noqa: E402
from paramo.torch.servers import publishing  # noqa: E402

PLACEMENTS = "servers", "hybrid", "replicate"
EXAMPLES = torch.arange(24)


class Counter(nn.Module):
    """Each row counts the visits of one example; the rest counts the steps."""

    def __init__(self):
        super().__init__()
        self.visits = nn.Embedding.from_pretrained(torch.zeros(24, 1), False)
        self.dense = nn.Parameter(torch.zeros(1))
        self.register_buffer("calls", torch.tensor(0))

    def step(self, optimizer, ids, workers=1):
        self.calls += 1
        optimizer.zero_grad()
        (-workers * self.visits(ids).sum() - self.dense.sum()).backward()
        optimizer.step()

    def counts(self):
        visits = self.visits(EXAMPLES).sum()
        return [x.item() for x in (visits, self.dense, self.calls)]


def join(model, cluster, name, placement, workers=1, **options):
    options |= {"name": name, "workers": workers, "timeout": WAIT}
    plain = torch.optim.SGD(model.parameters(), 1)
    if placement == "servers":
        return distribute(model, plain, cluster, sync=paramo.BSP(), **options)
    if placement == "hybrid":
        options["dense"] = "allreduce"
    call = distribute if placement == "hybrid" else replicate
    return call(model, plain, cluster, lease=60, **options)


def counts_of(cluster, name, version):
    cluster.models.branch(name, version, branch := f"{name}-{version.number}")
    attach(model := Counter(), branch, cluster)
    assert cluster.models.show(branch)["step"] == version.step
    return model.counts()


@pytest.fixture(scope="module")
def address(local_faults):
    with PatientCluster(shards=2, faults=local_faults) as local:
        yield local.address


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


@pytest.mark.parametrize(
    "placement, staleness",
    [*((x, 0) for x in PLACEMENTS), ("servers", 2), ("hybrid", 2)],
)
def test_any_or_all_workers_publish_one_step(
    client, name, tmp_path, placement, staleness
):
    callers = {2: (0, 1), 3: (0,), 5: (1,)}

    def work(cluster, member):
        model, futures = Counter(), []
        with join(model, cluster, name, placement, 2) as optimizer:
            batches = EXAMPLES[member:16:2].split(1)
            for ids in optimizer.prefetch(batches, staleness=staleness):
                model.step(optimizer, ids, 2)
                if member in callers.get(optimizer.steps, ()):
                    metrics = {"dense": model.dense, "step": optimizer.steps}
                    futures.append(optimizer.publish(tmp_path, metrics=metrics))
        return [future.result(0) for future in futures]

    results = filter(None, sum(in_threads(client.address, 2, work), []))
    versions = client.models.versions(name).list()
    assert sorted(results, key=lambda x: x.number) == versions
    assert [x.step for x in versions] == list(callers)
    for version in versions:
        step = version.metrics["step"]
        assert counts_of(client, name, version) == [2 * step, step, step]


def test_a_save_restores_a_value_that_a_peer_has_replaced(
    client, name, tmp_path
):
    """A peer that lags publishes its step after the leader's later save."""
    model = Counter()
    with join(model, client, name, "servers") as optimizer:
        for ids in EXAMPLES[:3].split(1):
            model.step(optimizer, ids)
        optimizer.checkpoint()
        with paramo.connect(client.address) as peer:
            older = {VALUE + "calls": encode(torch.tensor(1))}
            ModelStore(peer, name).write(older)
        version = optimizer.publish(tmp_path).result(WAIT)
    assert counts_of(client, name, version) == [3, 3, 3]


@pytest.mark.parametrize("placement", PLACEMENTS)
def test_training_resumes_at_the_position_of_a_version(
    client, name, tmp_path, placement
):
    def epoch(name, **options):
        model = Counter()
        loader = DataLoader(EXAMPLES, batch_sampler=Sampler(EXAMPLES, 4))
        with join(model, client, name, placement, **options) as optimizer:
            first = optimizer.steps
            for ids in optimizer.batches(optimizer.prefetch(loader)):
                model.step(optimizer, ids)
                if optimizer.steps == 3:
                    optimizer.publish(tmp_path)
            assert model.visits(EXAMPLES).eq(1).all()
            assert model.counts() == [24, 6, 6]
        return first

    epoch(name)
    client.models.branch(name, 1, f"{name}-b")
    client.models.resume(name, 1)
    for model in name, f"{name}-b":
        assert epoch(model, existing="resume") == 3
    paramo.torch.reset_run(name, client)
    with join(Counter(), client, name, placement) as optimizer:
        version = optimizer.publish().result()
    assert (version.number, version.step) == (2, 0)
    assert counts_of(client, name, version) == [0, 0, 0]


@pytest.mark.filterwarnings("ignore:.*but the buffers of the save")
@pytest.mark.parametrize("placement", PLACEMENTS)
def test_another_process_publishes_while_workers_train(
    client, name, tmp_path, placement
):
    started, done = threading.Event(), threading.Event()

    def work(cluster, _):
        model = Counter()
        with join(model, cluster, name, placement, checkpoint_steps=7) as run:
            while not done.is_set():
                model.step(run, EXAMPLES)
                await_save(run)  # or the next step could overtake it
                if run.steps == 8:
                    started.set()

    with ThreadPoolExecutor(1) as pool:
        training = pool.submit(in_threads, client.address, 1, work)
        try:
            assert started.wait(WAIT)
            versions = [client.models.publish(name, tmp_path) for _ in range(2)]
        finally:
            done.set()
        training.result()
    for version in versions:
        visits, dense, calls = counts_of(client, name, version)
        assert visits / 24 == dense == version.step >= 7
        assert 0 <= dense - calls <= (7 if placement == "servers" else 0)


def test_unsaved_state_is_reported(client, address, name, tmp_path):
    def leave_unsaved(placement, steps):
        model, own = Counter(), f"{name}-{placement}"
        optimizer = join(model, trainer, own, placement)
        for _ in range(steps):
            model.step(optimizer, EXAMPLES)
        if placement != "servers":
            die(optimizer)
        return own, optimizer

    with paramo.connect(address) as trainer:
        with pytest.raises(paramo.FailedPrecondition, match="checkpoint_steps"):
            client.models.publish(leave_unsaved("replicate", 1)[0], tmp_path)
        assert not list(tmp_path.rglob("*.manifest"))
        killed = leave_unsaved("hybrid", 2)[0]
        client.models.copy(killed, copied := f"{name}-copy")
        for own in killed, copied:
            with pytest.raises(paramo.FailedPrecondition, match="be ahead of"):
                client.models.publish(own, tmp_path)
        with pytest.warns(UserWarning, match="which are of step 0"):
            client.models.publish(killed, tmp_path, force=True)
        own, optimizer = leave_unsaved("servers", 3)
        with optimizer, pytest.warns(UserWarning, match="step 3, but the buf"):
            client.models.publish(own, tmp_path)


@pytest.mark.parametrize("placement", PLACEMENTS)
def test_training_survives_a_failed_publish(client, name, tmp_path, placement):
    registry = tmp_path / "models" / name / "registry"
    registry.mkdir(parents=True)
    (damaged := registry / f"{1:016x}").write_text("?")
    with join(model := Counter(), client, name, placement) as optimizer:
        with pytest.raises(paramo.FailedPrecondition, match="store="):
            optimizer.publish()
        with pytest.warns(RuntimeWarning, match=damaged.name):
            assert optimizer.publish(tmp_path).exception()
        damaged.unlink()
        model.step(optimizer, EXAMPLES)
        version = optimizer.publish(tmp_path).result()
    assert counts_of(client, name, version) == [24, 1, 1]


def test_a_peer_that_runs_ahead_does_not_save_into_the_version(
    client, name, tmp_path, monkeypatch
):
    """Rank 0 tries to save step 4 between the save and the cut of step 3."""
    saved, tried = threading.Event(), threading.Event()
    await_round = publishing._await_round

    def note_wait(*arguments):
        if saved.is_set():
            tried.set()
        await_round(*arguments)

    monkeypatch.setattr(publishing, "_await_round", note_wait)

    def work(cluster, _):
        with join(model := Counter(), cluster, name, "servers", 2) as optimizer:
            rank = optimizer.job.rank
            publisher = optimizer._paramo_run.state.model.publisher
            publisher.wait = lambda *_: saved.set() or tried.wait(WAIT)
            for ids in optimizer.prefetch(EXAMPLES[:8].split(1), staleness=2):
                if optimizer.steps == 3 and rank == 1:
                    optimizer.publish(tmp_path)
                elif optimizer.steps == 3:
                    assert saved.wait(WAIT)
                elif optimizer.steps == 4:
                    tried.set()
                model.step(optimizer, ids, 2)

    in_threads(client.address, 2, work)
    version = client.models.versions(name).get(1)
    assert counts_of(client, name, version) == [6, 3, 3]


def test_a_loop_gives_up_on_a_store_that_hangs(
    client, name, tmp_path, local_faults
):
    with join(model := Counter(), client, name, "servers") as optimizer:
        model.step(optimizer, EXAMPLES[:1])
        with local_faults.hold("coordinator.snapshot.begun"):
            for cause in "respond", "previous version":
                with pytest.warns(RuntimeWarning, match=cause):
                    failed = optimizer.publish(tmp_path, timeout=0.1)
                assert isinstance(failed.exception(0), paramo.DeadlineExceeded)
                model.step(optimizer, EXAMPLES[:1])
        version = optimizer.publish(tmp_path).result()
    assert (version.number, version.step) == (1, 3)
