"""With dense="external": checkpoints, runs, uneven data and failed servers."""

import collections
import contextlib
import copy
import io
import os
import signal
from unittest import mock

import paramo
import pytest
from support.snapshots import cli
from support.waiting import wait_until

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
import torch.distributed.checkpoint as dcp  # noqa: E402
from pytorch.fixtures.checkpoint_savers import SAVERS, start_save  # noqa: E402
from external_model import (  # noqa: E402
    ROWS,
    STEPS,
    Net,
    Stack,
    loss_of,
    one_process,
    plain_optimizer,
    stored_weights,
)
from torch import distributed, nn  # noqa: E402
from torch.distributed.checkpoint import state_dict as states  # noqa: E402
from torch.nn.parallel import DistributedDataParallel  # noqa: E402

pytest_plugins = ["external_fixtures"]


def train(run, folder=None, saves_at=None, fails_at=None):
    optimizer = run.optimizer
    while optimizer.epoch < 1:
        for ids in optimizer.batches(run.loader()):
            run.step(ids)
            if optimizer.steps == saves_at:
                run.save(folder)
            if optimizer.steps == fails_at:
                raise ZeroDivisionError
    return run.weights()


def train_days(kind, address, name, folder):
    """Tuesday fails once before, and once after, its first checkpoint."""
    with Stack(kind, address, name, run="monday") as run:
        train(run, folder / "monday", saves_at=6)
    with pytest.raises(remote.RunFinished):
        Stack(kind, address, name, run="monday")
    for source, fails_at in ("monday", 7), ("monday", 10), ("tuesday", None):
        with (
            pytest.raises(ZeroDivisionError)
            if fails_at
            else contextlib.nullcontext(),
            Stack(kind, address, name, run="tuesday", existing="resume") as run,
        ):
            run.load(folder / source)
            weights = train(run, folder / "tuesday", 8, fails_at)
            assert run.optimizer.run_steps == 6
    return weights


@pytest.mark.parametrize(
    "kind", [pytest.param("ddp", marks=pytest.mark.soak), "fsdp"]
)
def test_a_new_run_starts_from_the_checkpoint_of_the_last(
    ranks, local, address, cluster, name, tmp_path, kind
):
    for found in ranks.run(2, train_days, kind, address, name, tmp_path):
        torch.testing.assert_close(found, dict(one_process(STEPS, STEPS)))
    listed = cluster.models.show(name)["runs"]
    assert [(x["name"], x["first_step"], x["last_step"]) for x in listed] == [
        ("monday", 0, 6),
        ("tuesday", 6, 12),
    ]
    history = cli(local, "history", name)
    assert [(x["label"], x["state"]) for x in history] == [
        ("monday", "finished"),
        ("tuesday", "finished"),
    ]
    assert (history[0]["steps"], history[0]["examples"]) == (6, 48)


def resume_without_checkpoint(kind, address, name):
    with Stack(kind, address, name, run="b", existing="resume") as run:
        weights = run.weights()
        with pytest.warns(match="moments start anew"):
            run.step(run.own(STEPS[0]))
        return weights


def train_once(kind, address, name, **options):
    with Stack(kind, address, name, run="a", **options) as run:
        return train(run)


def test_a_closed_model_is_whole_in_the_cluster(
    ranks, address, cluster, name, tmp_path
):
    ranks.run(2, train_once, "pp-tied", address, name)
    expected = dict(one_process(STEPS))
    torch.testing.assert_close(stored_weights(address, name), expected)
    assert cluster.models.publish(name, tmp_path).step == 6
    for found in ranks.run(4, resume_without_checkpoint, "tp", address, name):
        torch.testing.assert_close(found, expected)


def fail_after_checkpoint(address, name, folder):
    with pytest.raises(ZeroDivisionError), Stack("ddp", address, name) as run:
        run.optimizer.checkpoint()
        train(run, folder, saves_at=2, fails_at=5)


def keep_tables(address, name, folder):
    options = {"existing": "resume", "keep_tables": True}
    with (
        pytest.raises(ZeroDivisionError),
        Stack("fsdp", address, name, **options) as run,
    ):
        with pytest.warns(match=r"stay at step 5, 3 step\(s\) ahead"):
            run.load(folder)
        optimizer, weights = run.optimizer, run.weights()
        assert (optimizer.steps, optimizer.tables_ahead) == (5, 3)
        assert optimizer.position() == {"epoch": 0, "examples": 40}
        raise ZeroDivisionError
    with Stack("ddp", address, name, **options) as run:
        with pytest.warns(match="resume at step 5, but the cluster has no"):
            train(run)
        assert run.optimizer.steps == 6
    return weights


def test_the_newer_tables_can_stay(ranks, address, cluster, name, tmp_path):
    ranks.run(2, fail_after_checkpoint, address, name, tmp_path / "saved")
    with pytest.raises(paramo.FailedPrecondition, match="has failed"):
        cluster.models.publish(name, tmp_path / "versions")
    with pytest.raises(paramo.FailedPrecondition, match="optimizer.publish"):
        cluster.models.publish(name, tmp_path / "versions", force=True)
    tables = {"items.weight": one_process(STEPS[:5])["items.weight"]}
    for found in ranks.run(2, keep_tables, address, name, tmp_path / "saved"):
        torch.testing.assert_close(found, {**one_process(STEPS[:2]), **tables})


def restart_without_a_load(address, name, folder):
    def restart():
        return Stack("ddp", address, name, run="a")

    def refused():
        return pytest.raises(paramo.FailedPrecondition, match="load a checkp")

    with pytest.raises(ZeroDivisionError), restart() as run:
        train(run, folder / "good", saves_at=2, fails_at=5)
    with refused(), restart() as run:  # its close() is refused too
        with refused():
            run.step(run.own(STEPS[5]))
        with refused():
            run.optimizer.checkpoint()
        with refused():
            run.optimizer.publish(folder / "versions")
        with pytest.raises(dcp.CheckpointException, match="load a checkp"):
            run.save(folder / "mixed")
    with restart() as run:
        run.load(folder / "good")
        return train(run)


def test_a_restart_needs_dense_layers_of_its_tables_step(
    ranks, address, name, tmp_path
):
    for found in ranks.run(2, restart_without_a_load, address, name, tmp_path):
        torch.testing.assert_close(found, dict(one_process(STEPS)))


def train_with_the_defaults(address, name):
    """The process group has no $WORLD_SIZE, as after `mp.spawn`."""
    plain, scheduler = plain_optimizer(model := Net())
    with (
        mock.patch.dict(os.environ, WORLD_SIZE="", RANK=""),
        paramo.connect(address) as cluster,
        remote.distribute(model, plain, cluster, name=name) as optimizer,
    ):
        for ids in STEPS:
            optimizer.zero_grad()
            loss_of(model(ids=ids.chunk(2)[distributed.get_rank()])).backward()
            optimizer.step()
            scheduler.step()
        return copy.deepcopy(dict(model.state_dict()))


def test_a_process_group_trains_together_on_the_servers(ranks, address, name):
    for found in ranks.run(2, train_with_the_defaults, address, name):
        torch.testing.assert_close(found, dict(one_process(STEPS)))


def roll_back_hashed_rows(address, name, folder, in_snapshots, saver):
    """Returns the outputs after three steps, and again after two rollbacks."""

    def state():
        found = states.get_state_dict(model, optimizer)
        return dict(zip(("model", "optimizer"), found, strict=True))

    def finish(saves):
        for ids in keys[optimizer.steps :]:
            if saves:
                path = folder / str(optimizer.steps)
                wait = start_save(saver, state(), path, process_group=group)
            optimizer.zero_grad()
            model(ids[optimizer.rank]).square().sum().backward()
            optimizer.step()
            if saves:
                wait()
        return model(keys).detach()

    keys = torch.tensor([[3, 1 << 40], [5, 1 << 41], [3, -7]])
    options = {"snapshots": folder / "rows"} if in_snapshots else {}
    with paramo.connect(address) as cluster:
        options |= {"cluster": cluster, "name": name, "rule": paramo.Adam(0.1)}
        table = remote.Embedding(None, 2, **options)
        model = nn.Sequential(table, nn.Linear(2, 1))
        plain = torch.optim.Adam(model.parameters(), 0.1)
        with remote.distribute(
            model, plain, cluster, name=name, dense="external"
        ) as optimizer:
            model = DistributedDataParallel(model)
            group = distributed.new_group()
            results = [finish(saves=True)]
            for step in "02":
                dcp.load(loaded := state(), checkpoint_id=folder / step)
                states.set_state_dict(
                    model,
                    optimizer,
                    model_state_dict=loaded["model"],
                    optim_state_dict=loaded["optimizer"],
                )
                results.append(finish(saves=False))
            return results


@pytest.mark.parametrize("saver", SAVERS)
@pytest.mark.parametrize("in_snapshots", [False, True])
def test_hashed_rows_and_moments_return_to_a_checkpoint(
    ranks, address, name, tmp_path, in_snapshots, saver
):
    arguments = address, name, tmp_path, in_snapshots, saver
    for first, *others in ranks.run(2, roll_back_hashed_rows, *arguments):
        torch.testing.assert_close(others, [first, first])


def load_in_style(address, name, folder, style):
    """Returns the weights after two steps, a load of step 1, and the rest."""

    def state():
        if style == "direct":
            return {"model": run.model, "optimizer": run.optimizer}
        found = states.get_state_dict(run.model, run.optimizer, options=whole)
        return dict(zip(("model", "optimizer"), found, strict=True))

    whole = states.StateDictOptions(full_state_dict=True, cpu_offload=True)
    options = {"snapshots": folder / "rows"} if style == "whole" else {}
    with Stack("ddp", address, name, table_options=options) as run:
        run.step(run.own(STEPS[0]))
        if style == "direct":
            dcp.save(state(), checkpoint_id=folder / "saved")
        else:
            saved = copy.deepcopy(state())  # only rank 0 gets it
        run.step(run.own(STEPS[1]))
        if style == "direct":
            dcp.load(state(), checkpoint_id=folder / "saved")
        else:
            distributed.broadcast_object_list(parts := [saved])
            states.set_state_dict(
                run.model, run.optimizer, model_state_dict=parts[0]["model"],
                optim_state_dict=parts[0]["optimizer"],
            )  # fmt: skip
        for ids in STEPS[1:]:
            run.step(run.own(ids))
        return run.weights()


@pytest.mark.parametrize("style", ["direct", "whole"])
def test_other_styles_of_checkpoints_restore_the_moments(
    ranks, address, name, tmp_path, style
):
    for found in ranks.run(2, load_in_style, address, name, tmp_path, style):
        torch.testing.assert_close(found, dict(one_process(STEPS)))


def load_late_on_one_rank(address, name, path):
    """Rank 1 loads only once rank 0 has said what it waits for."""

    class Stream(io.StringIO):
        def write(self, text):
            if "All ranks must call load_state_dict" in text:
                path.touch()
            return len(text)

    with Stack("ddp", address, name) as run:
        saved = copy.deepcopy(run.model.state_dict())
        run.step(run.own(STEPS[0]))
        if is_late := distributed.get_rank():
            wait_until(path.exists)
        with (
            mock.patch("paramo.torch.external.team._PATIENCE_SECONDS", 0.01),
            contextlib.redirect_stderr(io.StringIO() if is_late else Stream()),
        ):
            run.model.load_state_dict(saved)
        return run.weights()


def test_a_rank_that_loads_alone_says_why_it_waits(
    ranks, address, name, tmp_path
):
    arguments = address, name, tmp_path / "said"
    for found in ranks.run(2, load_late_on_one_rank, *arguments):
        torch.testing.assert_close(found, dict(one_process()))


def load_plain_moments(address, name):
    plain, _ = plain_optimizer(model := Net())
    loss_of(model(ids=STEPS[0])).backward()
    plain.step()
    saved = states.get_optimizer_state_dict(model, plain)
    sums = saved["state"]["items.weight"]["sum"].clone()
    options = states.StateDictOptions(True, broadcast_from_rank0=True)
    with Stack("ddp", address, name) as run:
        parts = run.model, run.optimizer
        own = states.get_optimizer_state_dict(*parts)
        with pytest.warns(match="no checkpoint has replaced the moments"):
            states.set_optimizer_state_dict(*parts, own)
        states.set_optimizer_state_dict(*parts, saved, options=options)
        table = run.cluster.table(f"{name}.rows.items")
        found = table.read(range(ROWS)).state["square_sum"]
        assert torch.from_numpy(found).equal(sums)


def test_a_plain_checkpoint_gives_the_tables_its_moments(ranks, address, name):
    ranks.run(2, load_plain_moments, address, name)


def save_before_the_first_step(address, name, folder, kind):
    def make(model):
        return kind(model.parameters(), 0.01), None

    plain, _ = make(model := Net())
    loss_of(model(ids=STEPS[0])).backward()
    plain.step()
    with Stack("fsdp", address, name, make=make) as run:
        run.save(folder)
        for _ in range(2):
            run.step(run.own(STEPS[0]))
            torch.testing.assert_close(run.weights(), dict(model.state_dict()))
            run.load(folder)


@pytest.mark.parametrize("kind", [torch.optim.SGD, torch.optim.Adam])
def test_a_checkpoint_before_the_first_step_changes_nothing(
    ranks, address, name, tmp_path, kind
):
    """PyTorch takes a step to create Adam's moments, and SGD has none."""
    ranks.run(2, save_before_the_first_step, address, name, tmp_path, kind)


def count_visits(address, name, source, mesh_shape):
    """Each row counts the visits of one example."""
    mesh = distributed.init_device_mesh(
        "cpu", mesh_shape, mesh_dim_names=("data", "copies")
    )
    count = 6 * mesh_shape[0]
    model = nn.Embedding(count, 1, _weight=torch.zeros(count, 1))
    plain, seen = torch.optim.SGD(model.parameters(), mesh_shape[0]), []
    with (
        paramo.connect(address) as cluster,
        remote.distribute(
            model,
            plain,
            cluster,
            name=name,
            dense="external",
            mesh=mesh["data"],
        ) as optimizer,
    ):
        if source == "uneven":
            parts = torch.arange(24).split([2, 20, 0, 2])
            data = list(parts[optimizer.rank].split(2)) * (optimizer.rank != 2)
        elif source == "loader":
            data = list(
                torch.arange(12).split([10, 2])[optimizer.rank].split(2)
            )
        else:  # one worker has no partition
            data = remote.Stream(
                ["only"],
                lambda _, offset: ((x, x + 1) for x in range(offset, 12)),
                batch_size=2,
                follow=False,
            )
        for _ in range(2):
            for ids in optimizer.batches(optimizer.prefetch(data)):
                optimizer.zero_grad()
                (-model(ids).sum()).backward()
                optimizer.step()
                seen += ids.tolist()
        return seen, model(torch.arange(count)).flatten().tolist()


@pytest.mark.parametrize("mesh_shape", [(2, 1), (2, 2)])
@pytest.mark.parametrize(("source", "visits"), [("loader", 2), ("stream", 1)])
def test_a_worker_without_data_borrows_batches(
    ranks, address, name, source, visits, mesh_shape
):
    copies = mesh_shape[1]
    arguments = address, name, source, mesh_shape
    results = ranks.run(2 * copies, count_visits, *arguments)
    assert all(rows == [visits] * 12 for _, rows in results)
    seen = collections.Counter(x for own, _ in results for x in own)
    assert seen == dict.fromkeys(range(12), visits * copies)


def test_no_batch_is_repeated_while_a_worker_has_more(ranks, address, name):
    results = ranks.run(4, count_visits, address, name, "uneven", (4, 1))
    assert all(rows == [2] * 24 for _, rows in results)


def train_with_a_failing_server(address, name, victim):
    with Stack("fsdp", address, name) as run:
        for ids in run.optimizer.batches(run.optimizer.prefetch(run.loader())):
            if run.optimizer.steps == 2 and run.optimizer.rank:
                os.kill(victim, signal.SIGKILL)
            run.step(ids)
        return run.weights()


def test_a_server_failure_is_invisible(ranks, name):
    with paramo.LocalCluster(servers=2, shards=4) as local:
        pids = [x["pid"] for x in local.processes if "server" in x["process"]]
        arguments = local.address, name, pids[0]
        for found in ranks.run(2, train_with_a_failing_server, *arguments):
            torch.testing.assert_close(found, dict(one_process(STEPS)))
