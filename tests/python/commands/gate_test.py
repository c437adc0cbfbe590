"""Which versions a promotion refuses, by their metrics."""

from pathlib import Path

import pytest
from support.snapshots import cli, cli_error
from support.worker_runs import JOB, run, write_job

import paramo
from paramo.errors import FailedPrecondition
from paramo.records import Records


def share(value, examples=100_000):
    return {"train_mean_label": value, "train_examples": examples}


def mean(value, deviation=10):
    return share(value) | {"train_label_deviation": deviation}


def loss(end, error=None):
    metrics = {"start_log_loss": 0.5, "held_out_log_loss": end}
    return metrics | ({"loss_change_error": error} if error else {})


def auc(value, examples=100_000):
    return share(0.1, examples) | {"held_out_auc": value, "mean_label": 0.1}


def rmse(value):
    return mean(5) | {"held_out_rmse": value}


def reference(value, before):
    losses = {"reference_loss": value, "reference_alias_loss": before}
    return losses | {"reference_change_error": 0.001, "reference_examples": 99}


@pytest.fixture(scope="module")
def name(tmp_path_factory, address, cluster):
    """A small model without metrics, which all tests share."""
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(tmp_path_factory.mktemp("gated"))
        Path("a.csv").write_text("y,user\n" + "0,a\n1,b\n" * 100)
        write_job({"format": "csv", "file": "a.csv"}, job="gated")
        run(JOB, f"--address={address}")
    Records(cluster, "gated.model").commit({"run": None})
    return "gated"


@pytest.fixture
def publish(tmp_path, monkeypatch, cluster, name):
    """Publishes the model with the given metrics, to the test's own store."""
    monkeypatch.chdir(tmp_path)
    return lambda metrics: cluster.models.publish(
        name, "s", metrics=metrics, make_default=True
    )


WEEK = [share(0.05), share(0.07)] * 4
CASES = {
    "first": ([], share(0.001), None),
    "lost clicks": ([share(0.06)], share(0.005), "0.005, against 0.06 in"),
    "no clicks": ([share(0.06)], share(0), "share of positives"),
    "lost negatives": ([share(0.8)], share(0.99), "share of positives"),
    "too few rows": ([share(0.06)], share(0.01, examples=100), None),
    "small days": ([share(0.04, 650)], share(0.005, 650), "0.005, against"),
    "first week": (WEEK[:2], share(0.02), None),
    "later": (WEEK, share(0.02), "0.05 to 0.07 in the last 8"),
    "more clicks": (WEEK, share(0.15), "0.15, against"),
    "a little more": (WEEK, share(0.13), None),
    "forced before": ([share(0.02), *WEEK], share(0.02), None),
    "forced long ago": ([share(0.02), *WEEK * 2], share(0.02), "last 14"),
    "mean near zero": ([mean(1)], mean(-5), None),
    "other unit": ([mean(5)], mean(500, 1000), "mean label"),
    "worse": ([], loss(0.53, 0.001), "from 0.5 to 0.53"),
    "a little worse": ([], loss(0.52, 0.0001), None),
    "noise": ([], loss(0.6, 0.05), None),
    "no error": ([], loss(0.54), None),
    "no error, far worse": ([], loss(0.6), "the limit is 0.55"),
    "rmse": ([], {"start_rmse": 1, "held_out_rmse": 2}, "RMSE"),
    "halving": ([share(0.07), share(0.036)], share(0.018), "trend of 2 days"),
    "an accepted leap": ([share(0.07), share(0.02)], share(0.018), None),
    "chance": ([auc(0.77)], auc(0.494), "nearer to chance"),
    "chance on few rows": ([auc(0.77)], auc(0.494, examples=1000), None),
    "always chance": ([auc(0.51)], auc(0.494), None),
    "fading": ([auc(0.8), auc(0.74), auc(0.67)], auc(0.6), "nearer to chance"),
    "leak": ([auc(0.77)], auc(0.99), "reveals the label"),
    "learning": ([auc(0.65)], auc(0.8), None),
    "leak in a regression": ([rmse(8)], rmse(1), "reveals the label"),
    "reference": ([], reference(0.53, 0.5), "has 0.5 on the same rows"),
    "reference over days": (
        [reference(0.5, 0.5), reference(0.54, 0.52)],
        reference(0.56, 0.54),
        "from 0.5 to 0.56 since version 1",
    ),
    "reported loss": ([{"loss": 0.3}], {"loss": 4}, "training loss is 4"),
    "noisy loss": ([{"loss": 0.3}], {"loss": 2}, None),
    "negative loss": ([{"loss": -3}], {"loss": 4}, None),
}


@pytest.mark.parametrize("case", CASES)
def test_the_gate_refuses_only_clear_cases(publish, name, case):
    earlier, metrics, reason = CASES[case]
    versions = paramo.Versions(name, "s")
    for day in earlier:
        versions.promote(publish(day), force=True)
    version = publish(metrics)
    if reason:
        with pytest.raises(FailedPrecondition, match=reason):
            versions.promote(version)
        assert not versions.get(version).aliases
    assert versions.promote(version, force=bool(reason)).version == (
        version.number
    )


def test_a_way_back_is_never_refused(local, publish, name):
    for metrics in loss(0.9), {}, {}:
        publish(metrics)
    assert "--force" in cli_error(local, "model", "promote", name, 1)
    cli(local, "model", "promote", name, 1, "--force")
    cli(local, "model", "promote", name, 2)
    assert cli(local, "model", "rollback", name)["version"] == 1
    cli(local, "model", "promote", name, 3)
    assert cli(local, "model", "promote", name, 1)["version"] == 1


def test_the_gate_says_when_it_could_check_nothing(local, publish, name):
    versions = paramo.Versions(name, "s")
    assert "could check nothing" in versions.promote(publish({})).notice
    assert not versions.promote(publish(loss(0.5))).notice
    publish({"unknown": 1})
    change = cli(local, "model", "promote", name, "latest")
    assert "could check nothing" in change["notice"]


def test_a_prune_is_not_a_retention(local, publish, name):
    def numbers_after_two_more():
        publish({})
        publish({})
        return [x.number for x in paramo.Versions(name, "s").list()]

    assert numbers_after_two_more() == [1, 2]
    assert cli(local, "model", "prune", name, "--keep=1") == {"deleted": [1]}
    assert numbers_after_two_more() == [2, 3, 4]
    assert cli(local, "model", "retain", name, "--keep=2") == {"deleted": [2]}
    assert paramo.Versions(name, "s").prune(1) == [3]
    assert numbers_after_two_more() == [5, 6]
    assert paramo.Versions(name, "s").retain(0) == []
    assert numbers_after_two_more() == [5, 6, 7, 8]
