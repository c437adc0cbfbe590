"""The manual's features, with default names, under a certificate's prefix."""

import copy
import json
import os
import threading
from pathlib import Path

import numpy as np
import pytest
from support.jobs import run_workers
from support.local_cluster import PatientCluster
from support.serving import serve
from support.snapshots import cli, table_names
from support.tls import sign
from support.waiting import TIMEOUT, wait_until
from support.worker_runs import JOB, run

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

from torch import distributed, nn  # noqa: E402

from paramo.default_cluster import lazy_cluster  # noqa: E402
from paramo.torch import (  # noqa: E402
    Embedding,
    Stream,
    attach,
    distribute,
    replicate,
)

IDS = torch.tensor([7, 1 << 50])


@pytest.fixture(scope="module")
def secure():
    with (
        PatientCluster(servers=1, shards=2, tls=True) as local,
        paramo.connect(local) as admin,
    ):
        admin.table("feed.rows", dim=1).assign([1], [[7]])
        yield local
        assert admin.table("feed.rows").pull([1]).item() == 7


@pytest.fixture
def become(secure, name, tmp_path, monkeypatch):
    """Gives the environment a certificate for the prefix `name`."""

    def use(role):
        ca = Path(secure.tls_dir).parent / "ca"
        folder = sign(tmp_path / role, ca, f"{role}:x:{name}.")
        monkeypatch.setenv("PARAMO_TLS_DIR", str(folder))

    monkeypatch.setenv("PARAMO_ADDRESS", secure.address)
    monkeypatch.chdir(tmp_path)
    return use


@pytest.fixture
def team(become):
    become("trainer")
    with paramo.connect(timeout=TIMEOUT, deadline=TIMEOUT) as cluster:
        yield cluster


@pytest.fixture
def one_rank(tmp_path):
    store = distributed.FileStore(str(tmp_path / "ranks"), 1)
    distributed.init_process_group("gloo", store=store, rank=0, world_size=1)
    yield
    distributed.destroy_process_group()


class Model(nn.Module):
    def __init__(self, cluster, **options):
        super().__init__()
        self.hashed = Embedding(None, 2, cluster=cluster, **options)
        self.mapped, self.head = nn.Embedding(8, 2), nn.Linear(2, 1)

    def forward(self, ids):
        return self.head(self.hashed(ids) + self.mapped(ids % 8))


def step(model, optimizer, ids=IDS):
    optimizer.zero_grad()
    model(ids).square().mean().backward()
    optimizer.step()


@pytest.mark.parametrize("dense", ["servers", "allreduce", "external"])
def test_the_life_of_a_model(team, name, dense, request):
    if dense == "external":
        request.getfixturevalue("one_rank")
    model, own = Model(team), f"{name}.dense"
    plain = torch.optim.Adagrad(model.parameters(), 0.1)
    records = [(record, record + 1) for record in range(4)]
    stream = Stream(["a"], lambda _, at: records[at or 0 :], 2, follow=False)
    options = {"sync": paramo.BSP()} if dense == "servers" else {}
    with distribute(
        model, plain, team, dense=dense, run="first", workers=1, **options
    ) as optimizer:
        for ids in optimizer.batches(stream):
            step(model, optimizer, ids)
        assert optimizer.position()["offsets"] == {"a": 4}
        version = optimizer.publish("store").result()
        expected = copy.deepcopy(model)(IDS)
        assert cli(team, "job", "describe", f"{own}-job")["workers"]
    assert version.step == 2
    assert {f"{own}.rows.hashed", f"{own}.model"} <= table_names(team)

    team.snapshot("all", "backups")
    team.models.copy(own, f"{name}.copy")
    team.models.rename(f"{name}.copy", f"{name}.renamed")
    team.models.branch(own, version, f"{name}.branch")
    team.models.resume(own, version)
    with attach(served := Model(team), cluster=team, version=version):
        torch.testing.assert_close(served(IDS), expected)
    team.restore("all", "backups", models=own, overwrite=True)
    for stored in "dense", f"{name}.renamed", f"{name}.branch":
        with attach(served := Model(team), stored, cluster=team):
            torch.testing.assert_close(served(IDS), expected)
    for entry in team.models.list():
        team.models.delete(entry["name"])
    assert not team.models.list()


@pytest.mark.parametrize("dense", ["servers", "allreduce", "external"])
def test_a_second_run_continues_the_default_name(team, name, dense):
    model = Model(team)
    for label in "ab":
        plain = torch.optim.SGD(model.parameters(), 0.1)
        options = {"dense": dense, "run": label, "existing": "resume"}
        with distribute(model, plain, team, **options) as optimizer:
            step(model, optimizer)
    assert [(x["name"], x["step"]) for x in team.models.list()] == [
        (f"{name}.dense", 2)
    ]


def test_a_reset_spares_another_process_of_the_default_name(team, monkeypatch):
    def start(cluster):
        model = nn.Linear(2, 1)
        plain = torch.optim.SGD(model.parameters(), 0.1)
        return model, distribute(model, plain, cluster, existing="reset")

    def intrude(cluster, _):
        with pytest.raises(paramo.FailedPrecondition, match="own name="):
            start(cluster)

    module = "paramo.torch.run.heartbeat"
    monkeypatch.setattr(f"{module}.BEAT_SECONDS", 0.05)
    monkeypatch.setattr(f"{module}.SILENCE_SECONDS", TIMEOUT)
    monkeypatch.setattr(
        f"{module}._process", lambda: str(threading.get_ident())
    )
    model, optimizer = start(team)
    with optimizer:
        step(model, optimizer, torch.ones(2))
        run_workers(team.address, 1, intrude)
        step(model, optimizer, torch.ones(2))


def test_a_reset_leaves_the_table_of_another_model(team, name):
    def train(own):
        model = Model(team, name=f"{name}.users")
        plain = torch.optim.SGD(model.parameters(), 0.1)
        with distribute(model, plain, team, name=own, existing="reset") as run:
            step(model, run)
        return team.table(f"{name}.users").pull(IDS).tolist()

    assert train(None) == train(f"{name}.trial")
    assert f"{name}.trial.rows.hashed" in table_names(team)


def test_a_default_table_is_named_at_its_first_use(become, name):
    address = os.environ.pop("PARAMO_ADDRESS")
    become("trainer")
    table = Embedding(None, 2, snapshots="backups")
    os.environ["PARAMO_ADDRESS"] = address
    with lazy_cluster() as cluster:
        plain = torch.optim.SparseAdam(table.parameters())
        with distribute(table, plain) as optimizer:
            step(table, optimizer)
            saved, expected = table.state_dict(), table(IDS).detach().clone()
            step(table, optimizer)
            table.load_state_dict(saved)
            torch.testing.assert_close(table(IDS), expected)
        assert f"{name}.dense.rows..steps" in table_names(cluster)


def test_replicas_get_default_names(team, name):
    model = nn.Linear(2, 1)
    plain = torch.optim.SGD(model.parameters(), 0.1)
    with replicate(model, plain, team, workers=1) as optimizer:
        step(model, optimizer, torch.ones(2))
        optimizer.checkpoint()
    assert [x["name"] for x in team.models.list()] == [f"{name}.model"]


def test_two_workers_meet_in_a_job_and_a_group(team, name):
    def work(cluster, _):
        model = nn.Sequential(nn.Embedding(8, 2), nn.Linear(2, 1))
        plain = torch.optim.SGD(model.parameters(), 0.1)
        for dense, options in (
            ("servers", {"sync": paramo.BSP()}),
            (
                "allreduce",
                {},
            ),
        ):
            own = copy.deepcopy((model, plain))
            with distribute(
                *own,
                cluster,
                name=f"{name}.{dense}",
                dense=dense,
                workers=2,
                **options,
            ) as optimizer:
                step(own[0], optimizer, IDS % 8)
                yield optimizer.steps

    steps = run_workers(team.address, 2, lambda *x: list(work(*x)))
    assert steps == [[1, 1], [1, 1]]


def test_serving(secure, team, name):
    model = nn.Embedding(8, 2)
    plain = torch.optim.SGD(model.parameters(), 0.1)
    with distribute(model, plain, team, name=f"{name}.m") as optimizer:
        step(model, optimizer, IDS % 8)
        optimizer.publish("store").result()
    node = f"--tls-dir={Path(secure.tls_dir).parent}/node"
    with (
        serve(f"{name}.m", "store", node, version=1) as (local, _),
        paramo.Replicas(local, tls_dir=os.getenv("PARAMO_TLS_DIR")) as replicas,
    ):
        assert replicas.lookup({"weight": [7]}).found["weight"].all()


def test_federations_and_gossip(team, name):
    arrays = {"w": np.zeros(1, np.float32)}
    federation = paramo.Federation(f"{name}.line")
    federation.create(arrays, sites=1, rounds=1)
    federation.join(arrays, "x").run(lambda: arrays["w"].fill(3))
    assert federation.weights()["w"].item() == 3

    with paramo.Gossip(f"{name}.mean", arrays, size=1) as peer:
        peer.mix()


@pytest.mark.parametrize(
    "strategy, compress", [("ps", "sign"), ("hybrid", "powersgd:1")]
)
def test_the_built_in_worker(team, name, strategy, compress):
    rows = "".join(f"{i % 2},u{i % 2}\n" for i in range(200))
    Path("data.csv").write_text(f"y,user\n{rows}")
    data = {"format": "csv", "file": "data.csv", "label": "y"}
    job = {
        "version": 3,
        "job": f"{name}.job",
        "strategy": strategy,
        "compress": compress,
        "epochs": 2,
        "workers": 1,
        "early_stopping": {"patience": 1},
        "data": data | {"categorical": "user", "global_batch": 50},
        "model": {"kind": "deepfm", "hidden": [2]},
        "optimizer": {"rule": "adagrad", "lr": 0.3},
    }
    Path("job.yaml").write_text(json.dumps(job))
    run(JOB)
    out, _ = run("--predict=data.csv", "--id=none", f"--model={name}.job")
    assert len(out.split()) == 200
    assert cli(team, "model", "publish", f"{name}.job", "--store", "store")
    assert [x["job"] for x in cli(team, "job", "list")] == [f"{name}.job"]


def test_commands(team, name):
    table, job = f"{name}.words", f"{name}.job"
    np.savez("in.npz", keys=[10, 20], values=np.eye(2))
    cli(team, "table", "create", table, "--dim", 2)
    cli(team, "table", "import", table, "in.npz")
    cli(team, "table", "export", table, "out.npz")
    cli(team, "table", "neighbours", table, 10)
    assert sorted(np.load("out.npz")["keys"]) == [10, 20]
    with pytest.raises(InterruptedError), team.job(job) as member:
        member.clock()
        raise InterruptedError  # leaves the job unfinished
    cli(team, "snapshot", "create", "a", "--to", "backups")
    restore = "snapshot", "restore", "a", "--from", "backups", "--overwrite"
    cli(team, *restore)
    assert [x["job"] for x in cli(team, "status")["jobs"]] == [job]
    cli(team, "job", "stop", job)
    cli(team, "job", "delete", job)


def test_a_schedule_stays_inside_the_prefix(secure, team, become, name):
    team.table(f"{name}.t", dim=1)
    become("admin")
    with paramo.connect() as ours, paramo.connect(secure) as admin:
        admin.set_snapshot_schedule("feed.all", "theirs", tables="feed.rows")
        ours.set_snapshot_schedule(f"{name}.all", "ours")
        for refused in (
            lambda: ours.set_snapshot_schedule("feed.all", "ours"),
            lambda: ours.delete_snapshot_schedule("feed.all"),
            lambda: ours.set_snapshot_schedule(
                f"{name}.other", "ours", tables="feed.rows"
            ),
        ):
            with pytest.raises(paramo.PermissionDenied):
                refused()
        [schedule] = ours.snapshot_schedules()
        assert schedule.name == f"{name}.all"
        taken = wait_until(lambda: ours.snapshot_schedules()[0].last_snapshot)
        saved = paramo.SnapshotStore("ours").describe(taken)
        assert list(saved.tables) == [f"{name}.t"]
        ours.delete_snapshot_schedule(schedule.name)
        admin.delete_snapshot_schedule("feed.all")
