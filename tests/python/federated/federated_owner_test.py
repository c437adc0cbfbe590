"""What the owner of a federation is told, can fetch and can control."""

import json
import pickle
import subprocess
import sys

import grpc
import numpy as np
import pytest
from federated_support import Sites
from numpy.testing import assert_array_equal
from support import young_cluster
from support.tls import call
from support.waiting import wait_until

import paramo
from paramo.local import binary

young_clusters, address, cluster = young_cluster.FIXTURES


def test_wait_names_missing_sites_and_times_out(address, name):
    with Sites(address, name, [[1]], rounds=3) as run:
        run.step()
        run.leave(0)
        wait_until(lambda: "no_sites" in run.owner.describe().warnings)
        with pytest.raises(paramo.DeadlineExceeded, match="has not finished"):
            run.owner.wait(timeout=0.2)
        command = [binary("paramo"), "federation", "describe", name,
                   f"--address={address}"]
        expected = "round 2 is waiting for sites: 0 ready, 1 needed"
        assert expected in subprocess.check_output(command, text=True)
        command.append("--output=json")
        fields = json.loads(subprocess.check_output(command))
        assert expected in fields["warning_no_sites"]
        assert fields["kept_rounds"] == []


def test_job_stop_ends_the_rounds_until_the_owner_creates_again(address, name):
    with Sites(address, name, [[1]], rounds=3, evaluate_every=0) as run:
        assert run.sites[0].poll(5) == "train"
        subprocess.run([binary("paramo"), "job", "stop", name,
                        f"--address={address}"], check=True)
        run.models[0] += 1
        run.sites[0].submit()
        report = run.owner.wait(timeout=60)
        assert (report.state, report.rounds) == ("stopped", 1)
        assert run.sites[0].poll(5) == "finished"
        run.create()
        assert run.finish().rounds == 3
        assert_array_equal(run.model, [3])


def test_private_rounds_without_updates_run_but_are_reported(address, name,
                                                             capfd):
    with Sites(address, name, [[1]], deadline=0.1,
               privacy={"clip": 1, "noise": 2, "epsilon": 9}) as run:
        with pytest.raises(paramo.FailedPrecondition, match="privacy noise"):
            run.owner.wait(timeout=300)
        assert "no sampled site sent an update" in capfd.readouterr().err
        # Skipping the round would show the sites that nobody took part.
        assert run.owner.describe().epsilon > 0 and run.model != [0]


PRIVACY = {"clip": 1, "noise": 2, "epsilon": 2.5}  # covers one round


def test_a_private_run_of_sites_without_data_fails(address, name):
    with Sites(address, name, [[1], [1]], [0, 0], privacy=PRIVACY) as run:
        assert set(run.finish().warnings) == {"no_updates", "only_noise"}
        with pytest.raises(paramo.FailedPrecondition, match="have data"):
            run.owner.wait(timeout=300)


def test_a_budget_spent_on_aborted_rounds_fails(address, name):
    with (Sites(address, name, [[1]] * 3, privacy=PRIVACY, secure=True,
                deadline=0.1) as run,
          pytest.raises(paramo.FailedPrecondition, match="aborted rounds")):
        run.owner.wait(timeout=300)


@pytest.mark.parametrize("keep_models", [0, 9])
def test_the_metrics_are_never_those_of_an_earlier_model(address, name,
                                                         keep_models):
    with Sites(address, name, [[1]], rounds=3, evaluate_every=1,
               keep_models=keep_models) as run:
        run.step(0, 0)
        assert run.owner.describe().metrics
        for _ in range(2):
            run.step()
            assert run.sites[0].poll() == "evaluate"
            run.sites[0].report({"index": np.nan})
            assert not (keep_models and run.owner.describe().metrics)
        report = run.finish()
        assert not report.metrics and report.history[0].metrics
        assert "round 1" in report.warnings["no_final_metrics"]


def test_added_rounds_wait_for_min_sites(address, name):
    with Sites(address, name, [[1]] * 3) as run:
        run.finish()
        run.leave(2)
        run.create(rounds=2)
        assert run.sites[0].poll(0.05) is None
        assert run.owner.describe().state == "waiting"
        run.create(rounds=2, min_sites=2)
        assert [one.accepted for one in run.finish().history] == [3, 2]


def test_a_rerun_is_reported_until_rounds_are_added(address, name, capfd):
    with Sites(address, name, [[1]]) as run:
        assert not run.finish().warnings
        run.create()
        assert "had already finished" in capfd.readouterr().err
        report = pickle.loads(pickle.dumps(run.owner.wait(timeout=300)))
        assert (list(report.warnings), len(report)) == (["rerun"], 7)
        run.owner.join(np.zeros(1), "later").close()
        assert "only gets its model" in capfd.readouterr().err
        run.create(rounds=2)
        assert not run.finish().warnings


def test_only_the_last_evaluated_models_are_stored(cluster, address, name):
    update = np.arange(600_000) % 1000  # two chunks, and 147 rows
    with Sites(address, name, [update], rounds=7, evaluate_every=2,
               keep_models=3,
               server={"rule": "momentum", "momentum": 0}) as run:
        assert run.finish().kept_rounds == [4, 6, 7]
        for number in 4, 6, 7:
            assert_array_equal(run.owner.weights(number)["0"], number * update)
        for number in 2, 5, 8, -1:
            with pytest.raises(paramo.InvalidArgument, match="round"):
                run.owner.weights(number)
        rows = sum(len(batch.keys) for batch
                   in cluster.table(f"federated.{name}.state").scan())
        assert rows == 3 * 147 + 293 + 1  # the checkpoint also has momentum


def test_weights_newer_than_the_watched_metrics_warn(address, name, capfd):
    with Sites(address, name, [[1]], rounds=3, evaluate_every=1) as run:
        run.step(0, 0)
        assert next(run.owner.watch()).kept_rounds == [1]
        run.finish()
        assert run.model == [3]
        assert "weights(round=1)" in capfd.readouterr().err


def test_sites_get_the_settings_of_their_round(address, name):
    seen = []
    with Sites(address, name, [[1]], rounds=4, site_settings={
            1: {"lr": 1}, 3: {"lr": np.float32(0.5), "stage": "b"}}) as run:
        for number in range(1, 5):
            assert run.sites[0].poll() == "train"
            seen.append(run.sites[0].settings)
            if number == 3:
                run.owner.configure({"lr": 0})
            run.sites[0].submit()
        assert seen == [{"lr": 1}] * 2 + [{"lr": 0.5, "stage": "b"}, {"lr": 0}]
        for bad in [3, {1: 2}, {"a": object()}, {"a": "x" * 5000},
                    {1: {}, "lr": 1}]:
            with pytest.raises(paramo.InvalidArgument, match="setting"):
                run.owner.configure(bad)


def test_only_a_create_with_new_site_settings_undoes_configure(address, name):
    from_json = {"1": {"lr": 3}, "3": {"lr": 4}}
    with Sites(address, name, [[1]], rounds=3, site_settings={"lr": 1}) as run:
        for lr, settings in [(1, {"lr": 1}), (2, from_json), (4, None)]:
            assert run.sites[0].poll() == "train"
            assert run.sites[0].settings == {"lr": lr}
            run.owner.configure({"lr": 2})
            run.create(site_settings=settings)
            run.sites[0].submit()


def test_bad_arguments_are_named(address, name):
    with Sites(address, name, [[1]]) as run:
        with pytest.raises(paramo.InvalidArgument, match="weight must be"):
            run.owner.join(np.zeros(1), "x", weight=None)
        with pytest.raises(paramo.FailedPrecondition, match="`privacy`"):
            run.owner.join(np.zeros(1), "x", max_delta=1e-5)
        with pytest.raises(paramo.InvalidArgument, match=r"federated\.md"):
            run.create(deadline=0)


EXIT_WHILE_POLLING = """
import sys, threading, time, numpy, paramo
model, polling = numpy.zeros(1), threading.Event()
federation = paramo.Federation(*sys.argv[1:]).create(model, sites=2, rounds=1)
def poll():
    site = federation.join(model, "a")
    while not site.poll(0):
        polling.set()
threading.Thread(target=poll, daemon=True).start()
polling.wait()
class SlowExit:
    def __del__(self, sleep=time.sleep):
        sleep(0.2)
sys.slow_exit = SlowExit()
"""


def test_python_exits_while_a_site_runs_in_a_daemon_thread(address, name):
    subprocess.run([sys.executable, "-c", EXIT_WHILE_POLLING, name, address],
                   check=True, timeout=300)


def test_a_site_that_would_ignore_the_extension_is_refused(address, name):
    paramo.Federation(name, address).create(np.zeros(1), sites=1, rounds=1)
    with (grpc.insecure_channel(
            address, [("grpc.enable_http_proxy", 0)]) as channel,
          pytest.raises(grpc.RpcError, match="too old; upgrade it")):
        call(channel, "Federations/PollRound", federation=name,
             site={"name": "old", "incarnation": 1})


def test_a_seed_fixes_the_cohorts(address, name):
    def cohorts(suffix, seed):
        with Sites(address, name + suffix, np.eye(8), per_round=2, rounds=5,
                   evaluate_every=1, seed=seed) as run:
            return [tuple(np.nonzero(run.owner.weights(number)["0"]
                                     - run.owner.weights(number - 1)["0"])[0])
                    for number in run.finish().kept_rounds[1:]]

    first = cohorts("a", 0)
    assert first == cohorts("b", 0) != cohorts("c", 1)
    assert len(set(first)) > 1
