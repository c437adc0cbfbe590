"""PyTorch runs under a full quota, and the limits of a replaced table."""

import contextlib
import functools
from unittest import mock

import numpy as np
import paramo
import pytest
from support.jobs import run_workers
from support.quotas import await_refusal
from support.snapshots import cli, cli_error, run

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from paramo.torch.run import backup  # noqa: E402
from paramo.torch.step import steps  # noqa: E402
from pytorch.fixtures.placed_model import PLACEMENTS  # noqa: E402
from torch import nn  # noqa: E402

KNOWN = torch.arange(40)  # on every shard
MIXED = torch.arange(41)  # only one shard has a new key


class Trainer:
    def __init__(self, cluster, name, placement="job", **options):
        ids = remote.Embedding(
            None,
            4,
            name=f"{name}.ids",
            cluster=cluster,
            **options.pop("table", {}),
        )
        self.model = nn.Sequential(ids, nn.Linear(4, 1))
        plain = torch.optim.Adagrad(self.model.parameters(), 0.1)
        self._cluster, self._name = cluster, name
        wrap = PLACEMENTS.get(placement) or functools.partial(
            remote.distribute, dense=placement
        )
        self.optimizer = wrap(self.model, plain, cluster, name=name, **options)

    def step(self, ids):
        self.optimizer.zero_grad()
        self.model(ids).square().mean().backward()
        self.optimizer.step()

    def state(self):
        rows = self._cluster.table(f"{self._name}.ids").read(MIXED.numpy())
        return [
            self.optimizer.steps,
            rows.values.tolist(),
            rows.state["count"].tolist(),
            self.model[1].weight.tolist(),
        ]


@pytest.fixture
def quota(local, name):
    """Calls `paramo quota set` for the test's prefix."""
    yield functools.partial(cli, local, "quota", "set", f"{name}.")
    run(local, "quota", "remove", f"{name}.")


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


def fill(quota, cluster, name):
    """Returns once the workers and the servers know that the quota is full."""
    quota("--bytes=1000")
    await_refusal(cluster.table(f"{name}.ids"))


@pytest.mark.parametrize(
    ("placement", "label"),
    [
        ("servers", None),
        ("job", "a"),
        ("hybrid", None),
        ("hybrid", "a"),
        ("external", "a"),
    ],
)
def test_a_refused_step_changes_nothing(
    client, name, quota, placement, label, tmp_path
):
    with contextlib.ExitStack() as stack:
        if placement == "external":
            store = torch.distributed.FileStore(str(tmp_path / "ranks"), 1)
            torch.distributed.init_process_group(
                "gloo", store=store, rank=0, world_size=1
            )
            stack.callback(torch.distributed.destroy_process_group)
        trainer = Trainer(client, name, placement, run=label)
        stack.enter_context(trainer.optimizer)
        trainer.step(KNOWN)
        fill(quota, client, name)
        before = trainer.state()
        with pytest.raises(
            paramo.ResourceExhausted, match=f"`{name}.` is full"
        ):
            trainer.step(MIXED)
        assert trainer.state() == before
        trainer.step(KNOWN)
        quota("--bytes=1GB")
        trainer.step(MIXED)
        taken, _, counts, _ = trainer.state()
        assert (taken, counts) == (3, [3] * len(KNOWN) + [1])


@pytest.mark.parametrize("placement", ["job", "hybrid"])
def test_only_the_worker_with_new_keys_is_refused(
    address, client, name, quota, placement
):
    with (first := Trainer(client, name, placement, run="a")).optimizer:
        first.step(KNOWN)
    fill(quota, client, name)

    def work(cluster, number):
        options = {"run": "b", "workers": 2, "existing": "resume"}
        trainer = Trainer(cluster, name, placement, **options)
        with trainer.optimizer:
            if number == 0:
                trainer.step(KNOWN[:20])
            else:
                with pytest.raises(paramo.ResourceExhausted, match="is full"):
                    trainer.step(MIXED[20:])
            trainer.step(KNOWN)
        return trainer.model[1].weight.tolist()

    weights = run_workers(address, 2, work)
    assert weights[0] == weights[1]
    counts = client.table(f"{name}.ids").read(MIXED.numpy()).state["count"]
    assert counts.tolist() == [3] * 20 + [2] * 20 + [0]


@pytest.mark.parametrize("placement", ["job", "hybrid"])
def test_a_restart_trains_the_refused_batch(client, name, quota, placement):
    def train():
        trainer = Trainer(client, name, placement, run="a", existing="resume")
        sampler = remote.Sampler(3, 1, shuffle=False)
        with trainer.optimizer:
            for (number,) in trainer.optimizer.batches(sampler):
                seen.append(int(number))
                if seen == [0, 1]:
                    fill(quota, client, name)
                trainer.step(MIXED if number else KNOWN)

    seen = []
    with pytest.raises(paramo.ResourceExhausted):
        train()
    quota("--bytes=none")
    train()
    assert seen == [0, 1, 1, 2]


def test_a_refused_step_does_not_count_if_its_empty_push_times_out(
    client, name, quota, local_faults, monkeypatch
):
    monkeypatch.setattr(backup, "BYTES_MAX", 0)  # it pushes before it updates
    trainer = Trainer(client, name, "hybrid")
    with trainer.optimizer:
        trainer.step(KNOWN)
        fill(quota, client, name)
        caller = client._caller

        def with_held_step(deadline, **options):
            if "is_kept" in options:  # the step's push
                held.enter_context(local_faults.hold("server.push.received"))
                deadline = 0.1
            return caller(deadline, **options)

        with (
            contextlib.ExitStack() as held,
            mock.patch.object(client, "_caller", with_held_step),
            pytest.raises(paramo.DeadlineExceeded),
        ):
            trainer.step(MIXED)
        assert trainer.optimizer.steps == 1


@pytest.mark.parametrize("label", [None, "a"])
def test_a_stale_step_never_passes_one_that_lacks_room(
    address, client, name, local_faults, label
):
    """Only the second batch has a new key, which its shard refuses until the
    run has given up. That shard would accept the later batches."""

    def train(cluster, before_second):
        trainer = Trainer(cluster, name, run=label, existing="resume")
        with trainer.optimizer as optimizer:
            sampler = remote.Sampler(data, 1, shuffle=False)
            loader = torch.utils.data.DataLoader(
                data, batch_sampler=sampler, collate_fn=lambda x: x[0]
            )
            for ids in optimizer.batches(
                optimizer.prefetch(loader, staleness=1)
            ):
                if len(ids) == len(MIXED):
                    before_second(optimizer)
                trainer.step(ids)

    def run_out_of_room(optimizer):
        optimizer.state_dict()  # the first step has reached the shards
        for point in "no_allowance", "no_memory":
            held.enter_context(local_faults.hold(f"server.step.{point}"))
        held.enter_context(mock.patch.object(steps, "_WAIT_SECONDS_MAX", 0.3))
        held.enter_context(mock.patch.object(steps, "_RETRY_SECONDS_MAX", 0.1))

    data = [KNOWN, MIXED, KNOWN, KNOWN]
    with (
        contextlib.ExitStack() as held,
        paramo.connect(address) as cluster,
        pytest.raises(paramo.DeadlineExceeded, match="completes this step"),
    ):
        train(cluster, run_out_of_room)
    with paramo.connect(address) as cluster:
        train(cluster, lambda _: None)
    assert client.table(f"{name}.ids").read([40]).state["count"] == [1]


def test_a_quota_outlives_what_replaces_a_model(
    local, client, name, quota, tmp_path
):
    model = f"{name}.m"

    def train(label, existing, ids, **options):
        trainer = Trainer(
            client, model, run=label, existing=existing, **options
        )
        with trainer.optimizer:
            trainer.step(ids)
            trainer.optimizer.publish(str(tmp_path / "versions")).result()

    train("a", "reset", KNOWN)
    cli(
        local,
        "snapshot",
        "create",
        "s",
        f"--to={tmp_path}/snapshots",
        f"--model={model}",
    )
    train("b", "resume", torch.arange(50_000))  # 3.2 MB
    quota("--bytes=2MB")
    await_refusal(client.table(f"{model}.ids"))
    train("c", "resume", KNOWN)
    replacements = [
        ["model", "resume", model, "1", "--yes"],
        [
            "snapshot",
            "restore",
            "s",
            f"--from={tmp_path}/snapshots",
            f"--model={model}",
            "--overwrite",
        ],
    ]
    for words in [*replacements, ["model", "copy", model, f"{name}.copy"]]:
        assert f"`{name}.` is full" in cli_error(local, *words)
    cli(local, "model", "rename", model, f"{name}.renamed")
    cli(local, "model", "rename", f"{name}.renamed", model)

    tables = client.tables()
    with pytest.raises(paramo.ResourceExhausted, match=f"`{name}.` is full"):
        train("d", "reset", KNOWN)
    assert client.tables() == tables

    cli(local, "model", "delete", model, "--yes")
    train("d", "reset", KNOWN)
    train("e", "reset", KNOWN)
    for words in replacements:
        cli(local, *words)
    ids = client.table(f"{model}.ids")
    ids.push(np.arange(50_000), np.ones((50_000, 4), np.float32))
    await_refusal(ids)


def test_the_lost_limits_of_a_table_are_reported(local, client, name, tmp_path):
    def train(label, existing, **table):
        trainer = Trainer(
            client, name, run=label, existing=existing, table=table
        )
        with trainer.optimizer:
            trainer.step(KNOWN)
            trainer.optimizer.publish(str(tmp_path / "versions")).result()

    flags = "--expire-after 3600s --max-rows 5000 --memory-budget 1048576"
    alter = ["table", "alter", f"{name}.ids", *flags.split()]
    train("a", "reset")
    cli(
        local,
        "snapshot",
        "create",
        "s",
        f"--to={tmp_path}/snapshots",
        f"--model={name}",
    )
    for words in (
        ["model", "resume", name, "1", "--yes"],
        [
            "snapshot",
            "restore",
            "s",
            f"--from={tmp_path}/snapshots",
            f"--model={name}",
            "--overwrite",
        ],
    ):
        cli(local, *alter)
        done = run(local, *words)
        said = done.stdout + done.stderr
        assert done.returncode == 0, said
        assert "--max-rows 5000 --memory-budget 1048576 --expire-after" in said
    cli(local, *alter)
    with pytest.warns(UserWarning, match=f"table alter {name}.ids {flags}`"):
        train("b", "reset")
    cli(local, *alter)
    train("c", "reset", max_rows=100, expire_after=60, memory_budget=1 << 20)
