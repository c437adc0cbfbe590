"""A publish refuses a failed run, and a model that was lost."""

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
