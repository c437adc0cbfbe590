"""A run is known by its history, and a start says what it has taken."""

import paramo
import pytest
from support import young_cluster

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
import torch.distributed.checkpoint as dcp  # noqa: E402
from pytorch.fixtures import hashed_model  # noqa: E402
from pytorch.fixtures.hashed_model import (  # noqa: E402
    PLACEMENTS,
    Net,
    plain_after,
    stored_outputs,
)
from support.replicas import die  # noqa: E402
from torch.distributed.checkpoint import state_dict as states  # noqa: E402
from torch.optim.lr_scheduler import ExponentialLR  # noqa: E402

young_clusters, address, cluster = young_cluster.FIXTURES
close = torch.testing.assert_close
placements = pytest.mark.parametrize("placement", PLACEMENTS)
kinds = pytest.mark.parametrize("in_snapshots", [False, True])


@pytest.fixture
def start(cluster, name, tmp_path):
    def start(placement, label, in_snapshots=False, **options):
        module = {"snapshots": tmp_path / "rows"} if in_snapshots else {}
        options = {"run": label, "existing": "resume"} | options
        table = f"{name}-rows"
        return hashed_model.start(
            cluster, name, table, placement, module, **options
        )

    return start


@kinds
@placements
def test_a_checkpoint_of_an_undone_day_is_refused(
    start, cluster, name, tmp_path, placement, in_snapshots
):
    with start(placement, "monday", in_snapshots) as run:
        run.train(0, 1).optimizer.publish(tmp_path / "versions").result()
        good = run.save()
    with start(placement, "tuesday", in_snapshots) as run:
        bad = run.load(good).train(50, 60).save()
    cluster.models.resume(name, 1)
    with start(placement, "tuesday", in_snapshots) as run:
        with pytest.raises(paramo.FailedPrecondition, match="undone"):
            run.load(bad)
        run.assert_equals(plain_after(0, 1))
        run.load(good).train(2).assert_equals(plain_after(0, 1, 2))
        with pytest.raises(paramo.FailedPrecondition, match="undone"):
            run.load(bad)  # also once the label is known again


def test_a_label_of_another_model_is_another_run(start, cluster, name):
    other = f"{name}-other"
    with hashed_model.start(cluster, other, other, "external", run="a") as run:
        saved = run.train(0, 1).save()
    with start("external", "a") as run:
        assert run.load(saved).optimizer.run_steps == 0
        run.train(2).assert_equals(plain_after(0, 1, 2))


@kinds
@placements
def test_a_version_never_has_old_rows_under_new_layers(
    start, cluster, name, tmp_path, placement, in_snapshots
):
    with start(placement, "a", in_snapshots) as run:
        old = run.train(0).save()[0]
        run.train(1).optimizer.checkpoint()
        run.model.load_state_dict(old)
        if placement == "external":
            with pytest.raises(paramo.FailedPrecondition):
                cluster.models.publish(name, tmp_path / "versions")
    version = cluster.models.publish(name, tmp_path / "versions")
    served = Net(cluster, f"{name}-rows")
    with remote.attach(
        served, name, version=version, store=tmp_path / "versions"
    ):
        close(served(), plain_after(0).outputs())
    run.model.load_state_dict(plain_after(5).save()[0])  # after the run's end
    close(stored_outputs(cluster, name), plain_after(0).outputs())


def test_a_hybrid_that_is_killed_after_a_load_is_not_published(
    start, cluster, name, tmp_path
):
    run = start("hybrid", "a")
    old = run.train(0).save()[0]
    run.train(1).optimizer.checkpoint()
    run.model.load_state_dict(old)
    die(run.optimizer)
    with pytest.raises(paramo.FailedPrecondition, match="loaded other rows"):
        cluster.models.publish(name, tmp_path)


@pytest.mark.parametrize("is_scheduler_first", [False, True])
def test_a_job_with_a_new_label_continues_its_own_scheduler(
    cluster, name, is_scheduler_first
):
    def train(run, scheduler, steps):
        for step in steps:
            run.train(step)
            scheduler.step()

    def start_with_scheduler(label):
        def wrap(model, plain):
            schedulers.append(ExponentialLR(plain, 0.5))
            options = {"name": name, "run": label, "scheduler": schedulers[-1]}
            return remote.distribute(
                model,
                plain,
                cluster,
                dense="external",
                existing="resume",
                abandon=True,
                **options,
            )

        return hashed_model.Trainer(Net(cluster, f"{name}-rows"), wrap)

    schedulers = []
    with pytest.raises(TimeoutError), start_with_scheduler("job-1") as run:
        train(run, scheduler := schedulers[-1], [0, 1])
        saved, schedule = run.save(), scheduler.state_dict()
        raise TimeoutError
    with start_with_scheduler("job-2") as run:
        scheduler = schedulers[-1]
        loads = [(run.load, saved), (scheduler.load_state_dict, schedule)]
        for load, state in loads[:: -1 if is_scheduler_first else 1]:
            load(state)
        train(run, scheduler, [2, 3])
        plain = hashed_model.Trainer()
        train(plain, ExponentialLR(plain.optimizer, 0.5), range(4))
        run.assert_equals(plain)


@placements
@pytest.mark.parametrize("length", [4, 6, 9])
def test_a_position_applies_only_to_a_loader_of_the_same_length(
    start, placement, length
):
    with pytest.raises(TimeoutError), start(placement, "a") as run:
        for step in run.optimizer.batches(range(6)):
            if run.train(step).optimizer.steps == 3:
                saved = run.save()
                raise TimeoutError
    with start(placement, "a") as run:
        if placement == "external":
            run.load(saved)
        batches = run.optimizer.batches(range(length))
        if length == 6:
            seen = [step for step in batches if run.train(step)]
        else:
            with pytest.warns(remote.DifferenceWarning, match=f"{length}"):
                seen = [step for step in batches if run.train(step)]
    assert seen == list(range(3 if length == 6 else 0, length))


@pytest.mark.filterwarnings("ignore:torch.distributed is")
def test_the_notice_names_the_origin_of_a_distributed_checkpoint(
    start, cluster, name, tmp_path, capsys
):
    def state(run):
        both = states.get_state_dict(run.model, run.optimizer)
        keys = "model_state_dict", "optim_state_dict"
        return dict(zip(keys, both, strict=True))

    other = f"{name}-other"
    with hashed_model.start(cluster, other, other, "external", run="a") as run:
        dcp.save(state(run.train(0, 1)), checkpoint_id=tmp_path)
    with start("external", "b") as run:
        dcp.load(loaded := state(run), checkpoint_id=tmp_path)
        states.set_state_dict(run.model, run.optimizer, **loaded)
        run.train(2)
    origin = f"of run 'a' of the other model {other!r} at step 2"
    assert f"weights: from a checkpoint {origin}" in capsys.readouterr().err


def test_a_load_that_discards_a_finished_run_needs_consent(start):
    with start("external", "monday") as run:
        monday = run.train(0).save()
    with start("external", "tuesday") as run:
        run.load(monday).train(1)
    problem = r"discard .* run\(s\) 'tuesday'"
    with pytest.raises(paramo.FailedPrecondition, match=problem):
        with start("external", "wednesday") as run:
            run.load(monday)
    with start("external", "wednesday", abandon=True) as run:
        wednesday = run.load(monday).train(2).save()
        run.assert_equals(plain_after(0, 2))
    with start("external", "tuesday") as run:  # it is no longer finished
        run.load(wednesday).train(1).assert_equals(plain_after(0, 2, 1))


def test_a_load_before_a_reset_is_announced(cluster, name, capsys):
    def build():
        rows = remote.Embedding(None, 2, cluster=cluster, name=name)
        model = torch.nn.Sequential(rows, torch.nn.Linear(2, 1))
        return model, torch.optim.Adagrad(model.parameters(), 0.1)

    options = {"cluster": cluster, "name": f"{name}-m", "existing": "reset"}
    model, plain = build()
    with remote.distribute(model, plain, **options) as optimizer:
        model(torch.tensor([3])).sum().backward()
        optimizer.step()
        saved = model.state_dict()
    model, plain = build()
    model.load_state_dict(saved)  # it must not warn that the table resumes
    plain.state[model[1].bias]["step"] += 1
    remote.distribute(model, plain, **options).close()
    said = capsys.readouterr().err
    assert "weights: from the module" in said
    assert "moments: those that the optimizer had before the start" in said
