"""A publish refuses a failed run and a lost model; the gate, a diverged run."""

import math

import pytest

import paramo
from paramo.errors import FailedPrecondition

torch = pytest.importorskip("torch")
from torch import nn  # noqa: E402

import paramo.torch as remote  # noqa: E402

placements = pytest.mark.parametrize("dense", ["servers", "allreduce"])


def train(cluster, name, dense, run, then, existing="resume"):
    model = nn.Sequential(nn.Embedding(10, 4), nn.Linear(4, 1))
    plain = torch.optim.Adagrad(model.parameters())
    with remote.distribute(
        model,
        plain,
        cluster,
        name=name,
        dense=dense,
        run=run,
        existing=existing,
    ) as optimizer:
        optimizer.zero_grad()
        model(torch.tensor([3, 5])).sum().backward()
        optimizer.step()
        then(optimizer)


@placements
def test_a_lost_model_is_not_published_as_its_next_version(
    cluster, name, tmp_path, dense
):
    def publish(optimizer, **options):
        optimizer.publish(tmp_path, **options).result()

    versions = paramo.Versions(name, tmp_path)
    train(cluster, name, dense, "mon", publish)
    cluster.models.delete(name)
    with pytest.raises(FailedPrecondition, match="began anew.*force=True"):
        train(cluster, name, dense, "tue", publish)
    cluster.models.delete(name)
    cluster.models.resume(name, "latest", store=tmp_path)
    train(cluster, name, dense, "tue", publish)
    cluster.models.delete(name)
    train(cluster, name, dense, "wed", lambda x: publish(x, force=True))
    cluster.models.delete(name)
    train(cluster, name, dense, "thu", publish, existing="reset")
    assert [x.step for x in versions.list()] == [1, 2, 1, 1]


@placements
@pytest.mark.parametrize("run", [None, "mon"])
def test_a_failed_run_is_published_only_by_force_or_after_a_repeat(
    cluster, name, tmp_path, dense, run
):
    def fail(optimizer):
        optimizer.checkpoint()
        raise KeyError("price")

    with pytest.raises(KeyError):
        train(cluster, name, dense, run, fail)
    with pytest.raises(FailedPrecondition, match="has failed: KeyError"):
        cluster.models.publish(name, tmp_path / "a")
    cluster.models.publish(name, tmp_path / "a", force=True)
    train(cluster, name, dense, run, lambda _: None)
    assert cluster.models.publish(name).step == 2


def test_the_gate_refuses_a_run_whose_reported_loss_has_diverged(
    cluster, name, tmp_path
):
    ids = torch.arange(20)

    def publish_day(day, rate):
        torch.manual_seed(0)
        model = nn.Sequential(nn.Embedding(20, 4), nn.Linear(4, 1))
        plain = torch.optim.SGD(model.parameters(), rate)
        with remote.distribute(
            model, plain, cluster, name=name, run=day, existing="resume"
        ) as optimizer:
            for _ in range(30):
                optimizer.zero_grad()
                (
                    loss := (model(ids)[:, 0] - ids % 2).square().mean()
                ).backward()
                optimizer.step(loss=loss)
                if loss > 1e4:
                    break
            return optimizer.publish(tmp_path).result()

    versions = paramo.Versions(name, tmp_path)
    for day in "mon", "tue":
        assert not versions.promote(publish_day(day, 0.1)).notice
    with pytest.raises(FailedPrecondition, match="raised the training loss"):
        versions.promote(publish_day("wed", 5))


def report(cluster, name, losses, dense, then=None, **options):
    """Takes a step for each of the losses, and calls `then` in the run."""
    model = nn.Sequential(nn.Embedding(10, 4), nn.Linear(4, 1))
    plain = torch.optim.SGD(model.parameters(), 0.01)
    options = {"name": name, "dense": dense, "existing": "resume"} | options
    with remote.distribute(model, plain, cluster, **options) as optimizer:
        for loss in losses:
            optimizer.zero_grad()
            model(torch.tensor([3, 5])).sum().backward()
            optimizer.step(loss=loss)
        if then:
            then(model, optimizer)


def judge(cluster, name, store):
    """Publishes from outside the run, and returns what the gate says."""
    version = cluster.models.publish(name, store, continuous=True)
    try:
        alias = f"only-{version.number}"
        return paramo.Versions(name, store).promote(version, alias=alias).notice
    except FailedPrecondition as error:
        return error.message


SOUND = [1.0] * 20
DIVERGED = SOUND + [9.0] * 5
REFUSAL = "raised the training loss from 1 to 9"
UNCHECKED = "could check nothing"


@pytest.mark.parametrize("dense", ["servers", "allreduce", "external"])
def test_any_publisher_finds_the_loss_of_the_stored_weights(
    cluster, name, tmp_path, dense
):
    def verdict_after(run, losses, **options):
        report(cluster, name, losses, dense, run=run, **options)
        return judge(cluster, name, tmp_path)

    def load_first_weights(model, _):
        first = nn.Sequential(nn.Embedding(10, 4), nn.Linear(4, 1))
        model[1].load_state_dict(first[1].state_dict())

    assert not verdict_after("sound", SOUND)
    assert REFUSAL in verdict_after("diverged", DIVERGED)
    cluster.models.resume(name, 1)
    assert not judge(cluster, name, tmp_path)
    cluster.models.resume(name, 2)
    assert REFUSAL in judge(cluster, name, tmp_path)
    assert UNCHECKED in verdict_after("silent", [None])
    assert "training loss" in verdict_after("overflow", SOUND + [math.inf] * 3)
    assert UNCHECKED in verdict_after("reset", [None], existing="reset")
    assert UNCHECKED in verdict_after("load", DIVERGED, then=load_first_weights)


@placements
def test_a_restart_keeps_the_losses_of_its_run(cluster, name, tmp_path, dense):
    def fail(*_):
        raise KeyError("price")

    with pytest.raises(KeyError):
        report(cluster, name, DIVERGED, dense, fail, run="mon")
    report(cluster, name, [9.0] * 2, dense, run="mon")
    assert REFUSAL in judge(cluster, name, tmp_path)


def test_the_loss_on_the_servers_does_not_wait_for_a_save(
    cluster, name, tmp_path
):
    def expect_during(losses, text):
        def publish(*_):
            verdict = judge(cluster, name, tmp_path)
            assert text in verdict if text else not verdict

        report(cluster, name, losses, "servers", publish, checkpoint_steps=None)

    expect_during([*SOUND, 1.0], "")
    expect_during(DIVERGED + [1.0] * 5, "")
    expect_during(DIVERGED, REFUSAL)
    expect_during([9.0], UNCHECKED)


def test_a_publish_from_outside_an_unfinished_run_needs_consent(
    cluster, name, tmp_path
):
    def publish(optimizer):
        optimizer.checkpoint()
        for consent in False, True:
            cluster.models.publish(name, tmp_path, continuous=consent)

    train(cluster, name, "servers", "mon", publish)
    versions = paramo.Versions(name, tmp_path)
    with pytest.raises(FailedPrecondition, match="continuous=True"):
        versions.promote(1)
    versions.promote(2)
    versions.promote(cluster.models.publish(name))
