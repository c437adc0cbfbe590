"""Rounds, reducers, secure aggregation and privacy on a healthy cluster."""

import tarfile
from pathlib import Path

import numpy as np
import pytest
from federated_support import Sites, random_updates
from numpy.testing import assert_allclose, assert_array_equal
from support import young_cluster
from support.waiting import wait_until

import paramo
from paramo.federated import dirichlet_partition, shard_partition

PRIVACY = {"clip": 1, "noise": 2, "epsilon": 4.5}

young_clusters, address, cluster = young_cluster.FIXTURES


@pytest.mark.parametrize("secure", [False, True])
def test_mean_uses_capped_weights_over_several_chunks(cluster, address, name,
                                                      secure):
    updates = random_updates(3, 600_001)
    with Sites(address, name, updates, [1, 3, 1e9], max_weight=4, rounds=2,
               secure=secure) as run:
        report = run.finish()
        assert_array_equal(run.model, 2 * np.average(updates, 0, [1, 3, 4]))
    assert "capped at 4" in report.warnings["capped_weight"]
    assert report.metrics["index"] == pytest.approx(
        (3, 11 / 8, 0, 0.2, 1, 1.8, 2))
    assert not list(cluster.table(f"federated.{name}.updates").scan())


@pytest.mark.parametrize("settings, expected", [
    ({"reducer": "median"}, [1.02, 2]),
    ({"reducer": "trimmed_mean"}, [1.024, 1.98]),
    ({"reducer": "multi_krum", "select": 4}, [1.005, 2])])
def test_reducers_span_rows_and_slabs(address, name, settings, expected):
    updates = np.zeros((7, 160_000))
    updates[:, [0, -1]] = [(1, 2), (1.1, 1.9), (0.9, 2.1), (1.05, 2.05),
                           (0.95, 1.95), (1.02, 2), (10, -10)]
    with Sites(address, name, updates, byzantine=1, **settings) as run:
        run.finish()
        assert_allclose(run.model[[0, -1]], expected, rtol=1e-6)


def test_centred_clipping_starts_from_the_previous_result(address, name):
    with Sites(address, name, [[30, 40]], reducer="centred_clipping", radius=5,
               iterations=2, rounds=2) as run:
        run.finish()
        assert_allclose(run.model, [6 + 12, 8 + 16])


@pytest.mark.parametrize("rule", ["sgd", "momentum", "adam", "yogi",
                                  "uncorrected_adam"])
def test_server_rules_follow_their_formulas(address, name, rule):
    updates = random_updates(3, 5000)
    updates[:, :99] /= 1000  # small against eps, so the initial v matters
    w = m = 0
    v = 1e-3**2 if rule == "uncorrected_adam" else 0
    with Sites(address, name, updates[:1], rounds=3,
               server={"rule": rule, "lr": 0.5}) as run:
        for t, d in enumerate(updates, 1):
            run.updates[0] = d
            run.step()
            if rule == "adam":
                m, v = 0.9 * m + 0.1 * d, 0.99 * v + 0.01 * d**2
                step = m / (1 - 0.9**t) / (np.sqrt(v / (1 - 0.99**t)) + 1e-3)
            elif rule == "uncorrected_adam":  # Reddi et al., Algorithm 2
                m, v = 0.9 * m + 0.1 * d, 0.99 * v + 0.01 * d**2
                step = m / (np.sqrt(v) + 1e-3)
            elif rule == "yogi":
                m = 0.9 * m + 0.1 * d
                v = v - 0.01 * d**2 * np.sign(v - d**2)
                step = m / (np.sqrt(v) + 1e-3)
            else:
                step = m = d + (0.9 * m if rule == "momentum" else 0)
            w = w + 0.5 * step
        run.finish()
        assert_allclose(run.model, w, atol=1e-3)


@pytest.mark.parametrize("secure", [False, True])
def test_bad_updates_are_rejected_and_counted(address, name, secure):
    updates = [[1, 1], [np.nan, 1], [1, 2], [2, 4], [3, 6]]
    with Sites(address, name, updates, secure=secure) as run:
        for _ in range(2 * secure):
            run.step()
        assert run.sites[0].poll() == "train"
        assert not run.sites[0]._core.submit(np.ones(3, np.float32))
        with pytest.raises(paramo.FailedPrecondition, match="once"):
            run.sites[0].submit()
        assert run.finish().rejected == {"misshapen": 1, "non_finite": 1}
        assert_array_equal(run.model, [2, 4])


def test_the_deadline_ends_a_round_without_a_straggler(address, name):
    with Sites(address, name, [[2], [4], [100]]) as run:
        run.step(0, 1)
        assert run.sites[2].poll() == "train"
        run.create(deadline=0.1)
        run.owner.wait()
        assert not run.sites[2].submit()
        assert run.owner.describe().rejected == {"late": 1}
        assert "`deadline`" in run.owner.describe().warnings["late"]
        assert run.model == [3]


def test_a_round_without_quorum_is_repeated_with_new_sites(address, name):
    with Sites(address, name, [[2], [4]]) as run:
        run.step(0)
        run.leave(1)
        wait_until(lambda: run.owner.describe().aborted)
        assert run.model == [0]
        run.sites[1] = run.enter_context(run.owner.join(run.models[1], "new"))
        run.active.add(1)
        assert "quorum is 2" in run.finish().history[0].error
        assert run.model == [3]


def test_each_round_samples_a_new_cohort(address, name):
    with Sites(address, name, np.eye(6), per_round=2, rounds=12) as run:
        assert {one.sampled for one in run.finish().history} == {2}
        assert_array_equal(2 * run.model, np.bincount(run.trained, minlength=6))
        assert len(set(run.trained)) > 2


def test_an_overflowing_round_leaves_the_model_unchanged(address, name):
    with Sites(address, name, [[3e38, 1]], server={"lr": 2}) as run:
        run.step()
        assert "overflow" in run.owner.describe().history[0].error
        assert not run.model.any()


def test_a_secure_round_aborts_below_the_threshold(address, name):
    with Sites(address, name, np.ones((4, 2)), secure=True) as run:
        for _ in range(3):
            run.step()
        run.leave(0, 1)
        run.step()
        assert "threshold" in run.owner.describe().history[0].error
        assert not run.model.any()


@pytest.mark.parametrize("heavy_stays", [False, True])
def test_a_heavy_site_does_not_coarsen_the_secure_sum(address, name,
                                                      heavy_stays):
    updates = np.random.default_rng(0).normal(0, 1e-4, (5, 300_000))
    weights = [100_000, 10, 10, 10, 10]
    with Sites(address, name, updates, weights, secure=True) as run:
        run.step()
        run.step()
        if not heavy_stays:
            run.leave(0)
            weights[0] = 0
        assert run.finish().aborted == 0
        assert_allclose(run.model, np.average(updates, 0, weights),
                        atol=16 / 2**29)


def test_a_secure_sum_that_would_be_imprecise_is_repeated(address, name):
    with Sites(address, name, np.ones((5, 1)), [1e9] + [0.001] * 4,
               max_weight=1e9, secure=True) as run:
        run.step()
        run.step()
        run.leave(0)
        assert "precise" in run.finish().history[0].error
        assert run.model == pytest.approx([1])


@pytest.mark.parametrize("settings", [{}, {"reducer": "median"},
                                      {"secure": True}])
def test_sites_without_data_hold_up_and_change_nothing(address, name, settings):
    with Sites(address, name, [[1], [2], [3]] + [[99]] * 4, [1] * 3 + [0] * 4,
               **settings) as run:
        report = run.finish()
        assert (sorted(run.trained), run.model) == ([0, 1, 2], [2])
        assert (report.aborted, report.rejected) == (0, {})
        assert (run.sites[6].poll(), run.models[6]) == ("finished", [2])


def test_with_privacy_a_site_without_data_sends_zeros(address, name):
    with Sites(address, name, [[1], [99]], [1, 0],
               privacy={"clip": 1, "noise": 0.05, "epsilon": 999}) as run:
        assert run.finish().history[0].accepted == 2
        assert (run.trained, run.model) == ([0], pytest.approx([0.5], abs=0.2))


def test_sites_without_data_never_fill_a_secure_sum(address, name):
    with Sites(address, name, [[1]] * 5, [1, 1, 0, 0, 0], secure=True,
               privacy=PRIVACY) as run:
        report = run.owner.describe()
        assert (report.state, report.epsilon) == ("waiting", 0)
        run.sites[2] = run.enter_context(run.owner.join(run.models[2], "s2"))
        assert run.finish().history[0].sampled == 3
        assert sorted(run.trained) == [0, 1, 2]


@pytest.mark.parametrize("step, expected", [
    ((0.6, 5), (0.6, 0.8)), ((10, 5), (0.75**0.5, 0.5)), ((10, 0), (1, 0)),
    ((0, 5), (0, 1))])
def test_statistics_get_their_share_of_the_clip(address, name, step, expected):
    # The noise of the mean has deviation 0.005.
    models = [{"w": np.zeros(1), "s": np.zeros(1)} for _ in range(10)]
    owner = paramo.Federation(name, address).create(
        models[0], sites=10, rounds=1, kinds={"s": "statistic"},
        privacy={"clip": 1, "noise": 0.05, "epsilon": 999})
    sites = [owner.join(model, i) for i, model in enumerate(models)]
    for site, model in zip(sites, models, strict=True):
        with site:
            assert site.poll() == "train"
            model["w"][0], model["s"][0] = step
            site.submit()
    owner.wait(timeout=300)
    assert_allclose([owner.weights()[key][0] for key in "ws"], expected,
                    atol=0.04)


@pytest.mark.parametrize("bad, kept", [
    ({"bad": np.nan}, 1), ({"bad": "text"}, 1), ({"bad": np.ones(2)}, 1),
    ({"bad": None}, 1), ({"bad" * 99: 1}, 1),
    ({f"bad{i}": i for i in range(999)}, 16)])
def test_a_bad_metric_spoils_no_other(address, name, capfd, bad, kept):
    model = np.zeros(1)
    owner = paramo.Federation(name, address).create(model, sites=1, rounds=1)
    owner.join(model, "a").run(lambda: model.fill(1), lambda: {"z": 2} | bad)
    assert "metric 'bad" in capfd.readouterr().err
    report = owner.wait()
    assert (report.metrics["z"].mean, len(report.metrics)) == (2, kept)
    assert "metric 'bad" in report.warnings["bad_metric"]


def test_values_beyond_the_secure_range_do_not_wrap(address, name, capfd):
    with Sites(address, name, [[1e9, -16]] * 4, secure=True) as run:
        assert list(run.finish().warnings) == ["clipped_values"]
        assert_array_equal(run.model, [16, -16])
    assert "cut to secure.range" in capfd.readouterr().err


@pytest.mark.parametrize("weights", [[1, 2, 3, 4], [1, 2, 3, 10_000]])
def test_a_secure_sum_keeps_large_statistics(address, name, weights):
    """The last site drops out, so the uneven weights need the low words."""
    updates = np.array([[1e9, -1e4, 0.5], [3e9, 17, 0.25], [5, -3e4, -16],
                        [7, 7, 7]])
    with Sites(address, name, updates, weights, secure=True,
               kinds={"0": "statistic"}) as run:
        run.step()
        run.step()
        run.leave(3)
        report = run.finish()
        assert (report.aborted, report.warnings) == (0, {})
        assert_allclose(run.model, np.average(updates[:3], 0, weights[:3]),
                        rtol=1e-6)


def test_a_statistic_beyond_the_excess_does_not_wrap(address, name):
    with Sites(address, name, [[3e38, -3e38]] * 3, secure=True,
               kinds={"0": "statistic"}) as run:
        assert list(run.finish().warnings) == ["clipped_values"]
        assert run.model[0] == -run.model[1] > 16 * 2.0**35


def stored_checkpoint(cluster):
    """Reads the header of federation "released" as release 0.3.0 does."""
    table = cluster.table("federated.released.state")
    (row,) = [row for batch in table.scan()
              for key, row in zip(batch.keys, batch.values, strict=True)
              if key % 2**20 == 2**19]
    raw = row[1:].view(np.uint8).reshape(-1, 4)
    assert not raw[:, 3].any()
    return raw[:, :3].tobytes()[:int(row[0])]


def test_the_state_table_has_the_format_of_release_0_3_0(cluster, address,
                                                         tmp_path):
    """That release ran the first round of this federation."""
    compat = Path(__file__).parents[2] / "compat"
    with tarfile.open(compat / "d2cd986c-federation.tar.xz") as archive:
        archive.extractall(tmp_path)
    cluster.restore("done", tmp_path / "store")
    released = stored_checkpoint(cluster)
    with Sites(address, "released", [[2], [6]], rounds=2,
               site_settings={"note": "abcdefg"}) as run:
        run.finish()
        assert (len(run.trained), run.model) == (2, [8])
    for message in (released, stored_checkpoint(cluster)):
        assert message.startswith(b"\x0a\x08released")
        assert b"abcdefg" in message
    assert stored_checkpoint(cluster) != released


@pytest.mark.parametrize("secure", [False, True])
def test_privacy_clips_whole_updates_and_fixes_the_denominator(
        address, name, secure):
    updates = np.zeros((5, 300_000))
    updates[:, [0, -1]] = [30, 40]
    with Sites(address, name, updates, [1, 2, 3, 4, 5], secure=secure,
               privacy={"clip": 5, "noise": 0.05, "epsilon": 999}) as run:
        run.leave(0, 1)
        assert not run.finish().metrics
        # Three updates of (3, 4) and noise of 0.25, divided by 5.
        assert_allclose(run.model[[0, -1]], [1.8, 2.4], atol=0.35)
        assert run.model[1:-1].std() == pytest.approx(0.05, rel=0.01)


@pytest.mark.parametrize("settings, reason", [
    ({"secure": True, "reducer": "median"}, "reveals only the sum"),
    ({"secure": True, "reducer": "multi_krum", "byzantine": 1}, "only the sum"),
    ({"privacy": PRIVACY, "reducer": "median"}, "calibrated"),
    ({"privacy": PRIVACY, "max_weight": 5}, "weight 1"),
    ({"privacy": PRIVACY, "evaluate_every": 1}, "bypass"),
    ({"privacy": PRIVACY, "seed": 0}, "remove seed"),
    ({"secure": True, "per_round": 2}, "at least 3"),
    ({"secure": {"threshold": 0.5}}, "threshold"),
    ({"reducer": "multi_krum", "byzantine": 2}, "at least 7"),
    ({"secure": True, "privacy": PRIVACY, "per_round": 4}, "too small"),
    ({"quorum": 6}, "exceeds"),
    ({"qourum": 1}, "quorum")])
def test_unsound_settings_are_refused(address, name, settings, reason):
    with pytest.raises(paramo.InvalidArgument, match=reason):
        paramo.Federation(name, address).create(
            np.zeros(2), sites=5, rounds=1, **settings)


def test_a_site_refuses_a_larger_budget_than_its_own(address, name):
    with Sites(address, name, [[1]], privacy=PRIVACY) as run:
        with pytest.raises(paramo.FailedPrecondition, match="epsilon <= 4"):
            run.owner.join(np.zeros(1), "x", max_epsilon=4)
        run.owner.join(np.zeros(1), "x", max_epsilon=4.5).close()


def test_diverged_and_idle_training_are_reported(address, name, capfd):
    with (Sites(address, name, [[np.inf], [0]], quorum=1, rounds=9) as run,
          pytest.raises(paramo.InvalidArgument, match="last 5 updates")):
        run.finish()
    errors = capfd.readouterr().err
    assert errors.count("did not change the model") == 1
    assert "an infinity in '0'" in errors


def test_mismatches_are_reported(address, name):
    with Sites(address, name, [[1, 2]]) as run:
        with pytest.raises(paramo.InvalidArgument, match=r"'0' .*\[3].*\[2]"):
            run.owner.join(np.zeros(3), "x")
        with pytest.raises(paramo.FailedPrecondition, match="`secure`"):
            run.owner.join(np.zeros(2), "x", require_secure=True)
        with pytest.raises(paramo.AlreadyExists, match="only rounds"):
            run.create(reducer="median")
        run.enter_context(run.owner.join(np.zeros(2), "s0"))
        with pytest.raises(paramo.AlreadyExists, match="own name"):
            run.step()
        run.owner.delete()
        with pytest.raises(paramo.NotFound):
            run.step()
        for model in [np.array([np.inf]), np.zeros(0), np.arange(2), "text"]:
            with pytest.raises(paramo.InvalidArgument):
                run.owner.create(model, sites=1, rounds=1)


def test_local_tensors_and_fine_tuning_stay_at_the_site(address, name):
    model = {"body": np.zeros(1), "head.w": np.zeros(1)}

    def add(amount):
        model.update({key: value + amount for key, value in model.items()})

    federation = paramo.Federation(name, address).create(
        model, sites=1, rounds=2, evaluate_every=1, local="head")
    federation.join(model, "a", local="head").run(
        lambda: add(1), lambda: {"head": model["head.w"][0]}, lambda: add(10))
    history = federation.wait().history
    assert [one.metrics["head"].mean for one in history] == [11, 12]
    assert federation.weights() == {"body": [2]}
    assert model == {"body": [12], "head.w": [12]}


def test_partitions_cover_the_data_and_skew_the_labels():
    labels = np.arange(4000) % 10
    for parts, low, high in [(dirichlet_partition(labels, 20, 100), 10, 10),
                             (dirichlet_partition(labels, 20, 0.05), 1, 4),
                             (shard_partition(labels, 20), 1.5, 2)]:
        assert sorted(np.concatenate(parts)) == list(range(4000))
        assert low <= np.mean([len(set(labels[p])) for p in parts]) <= high
