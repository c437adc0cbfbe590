"""Federations under killed processes, rollbacks, TLS and a memory limit."""

import errno
import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from federated_support import Sites, random_updates
from numpy.testing import assert_array_equal
from support.processes import frozen
from support.recovery_cluster import RecoveryCluster
from support.storage_cluster import StorageCluster
from support.tls import TlsCluster, call
from support.waiting import wait_until

import paramo

# dp-accounting gives epsilon 4.0113 for three rounds, and 4.7285 for four.
PRIVACY = {"clip": 1, "noise": 2, "epsilon": 4.5}
SPENT = ("budget_spent", pytest.approx(4.0113, abs=1e-4))


@pytest.fixture
def nodes(tmp_path):
    with RecoveryCluster(tmp_path) as nodes:
        nodes.create()
        nodes.settle()
        yield nodes


def test_a_secure_round_survives_a_dropout_and_a_kill_in_every_phase(nodes):
    updates = random_updates(11, 20_000)
    with Sites(nodes.address, "f", updates, secure=True) as run:
        for phase in range(4):
            run.step(4, 5, 6)
            nodes.kill_coordinator()
            nodes.start_coordinator()
            run.step(*run.active - {phase, 4, 5, 6, 7})
            if phase == 2:
                nodes.kill("server-1")
            run.step(7)
            run.leave(phase)
        wait_until(lambda: run.owner.describe().history)
        # Site 3 left after sending its update.
        assert_array_equal(run.model, updates[3:].mean(0))
        assert sorted(run.trained) == list(range(3, 11))


def written_parts(path):
    """Skips the holes of a preallocated file."""
    parts, end = [], 0
    with open(path, "rb", buffering=0) as file:
        while True:
            try:
                start = file.seek(end, os.SEEK_DATA)
            except OSError as error:
                assert error.errno == errno.ENXIO  # no further data
                return parts
            end = file.seek(start, os.SEEK_HOLE)
            parts.append(os.pread(file.fileno(), end - start, start))


def test_no_file_of_the_cluster_has_an_unmasked_update(nodes):
    def stored(*samples):
        nodes.kill()
        parts = [part for path in nodes.root.rglob("*") if path.is_file()
                 for part in written_parts(path)]
        return any(sample.tobytes() in part
                   for part in parts for sample in samples)

    updates = random_updates(3, 8).astype(np.float32)
    # The scale is 2^23, the last power of two below 2^29 / (16 x 3).
    integers = (updates * 2**23).astype(np.int32)
    with Sites(nodes.address, "secure", updates, secure=True) as run:
        run.finish()
    assert not stored(*updates, *integers, *(integers & (2**30 - 1)))
    nodes.start()
    with Sites(nodes.address, "plain", updates) as run:
        run.finish()
    assert stored(updates[0])  # the search does find a plain update


def test_rounds_apply_exactly_once_under_random_kills(nodes, kills=3):
    seed = int(os.environ.get("PARAMO_SEED", random.getrandbits(32)))
    print("PARAMO_SEED", seed)
    chance = random.Random(seed)
    updates = random_updates(4, 40_000) / 16
    with (ThreadPoolExecutor(4) as pool,
          Sites(nodes.address, "f", updates, rounds=4000, quorum=4,
                evaluate_every=2, keep_models=2,
                secure=chance.random() < 0.5) as run):
        done = pool.map(
            lambda site, w, update: site.run(lambda: np.add(w, update, out=w)),
            run.sites, run.models, run.updates)
        for _ in range(kills):
            goal = run.owner.describe().rounds + 2
            wait_until(lambda goal=goal: run.owner.describe().rounds >= goal)
            # The delay chooses the point of the round at which the kill lands.
            time.sleep(chance.random() / 10)
            nodes.kill(chance.choice(["coordinator"] * 2 + nodes.servers))
            nodes.start()
            nodes.settle()
        run.create(rounds=1)
        list(done)
        report = run.owner.wait()
        assert report.aborted == 0
        assert_array_equal(run.model, report.rounds * updates.mean(0))
        assert len(report.kept_rounds) == 2
        for number in report.kept_rounds:
            assert_array_equal(run.owner.weights(number)["0"],
                               number * updates.mean(0))


def test_kept_models_and_site_settings_survive_a_restart(nodes):
    with Sites(nodes.address, "f", [[1]], [9], rounds=4, evaluate_every=1,
               keep_models=3, max_weight=5) as run:
        run.owner.configure({4: {"lr": 2}})
        run.step(0, 0, 0, 0)
        assert run.owner.describe().kept_rounds == [1, 2]
        nodes.kill_coordinator()
        nodes.start_coordinator()
        assert "round 1" in run.owner.describe().warnings["capped_weight"]
        assert run.owner.weights(1) == {"0": [1]}
        for number in run.finish().kept_rounds:
            assert run.owner.weights(number) == {"0": [number]}
        assert run.owner.describe().kept_rounds == [2, 3, 4]
        assert run.sites[0].settings == {"lr": 2}


def test_nothing_refunds_the_budget(nodes, tmp_path):
    def budget():
        report = run.owner.describe()
        return report.state, report.epsilon

    def restore(*flags):
        nodes.cli("snapshot", "restore", "early", f"--from={tmp_path}/s",
                  *flags)

    with Sites(nodes.address, "f", [[1] * 9000], rounds=9,
               privacy=PRIVACY) as run:
        run.step()
        early = run.model
        nodes.cli("snapshot", "create", "early", f"--to={tmp_path}/s")
        nodes.back_up()
        assert run.finish().rounds == 3
        final = run.model

        nodes.kill_coordinator()
        nodes.replace_store(from_backup=True)
        nodes.start_coordinator()
        nodes.recover()
        assert budget() == SPENT

        # The other replica has the same noise.
        nodes.settle()
        nodes.kill("server-1", "coordinator")
        nodes.start_coordinator()
        assert_array_equal(run.model, final)

        restore("--overwrite")
        assert budget() == SPENT
        assert_array_equal(run.model, early)

        nodes.cli("federation", "delete", "f", "--yes")
        run.create()
        assert budget() == SPENT
        assert nodes.cli("federation", "describe", "f")["epsilon"] == SPENT[1]

        restore("--table=federated.f.state",
                "--rename=federated.f.state=federated.g.state")
        with pytest.raises(paramo.FailedPrecondition, match="privacy budget"):
            paramo.Federation("g", nodes.address).describe()


def test_a_snapshot_resumes_in_another_cluster(nodes, cluster, address, name):
    settings = {"rounds": 3, "server": {"rule": "momentum", "momentum": 0.5}}
    with Sites(nodes.address, name, [[2], [6]], **settings) as run:
        run.step(0, 1, 0)
        nodes.cli("snapshot", "create", "s", f"--to={nodes.root}/s")
    cluster.restore("s", nodes.root / "s")
    with Sites(address, name, [[2], [6]], **settings) as run:
        run.finish()
        assert (len(run.trained), run.model) == (4, [4 + 6 + 7])


def test_a_standby_finishes_the_round_of_a_paused_leader(tmp_path):
    with RecoveryCluster(tmp_path, servers=1, store="etcd") as nodes:
        nodes.start_coordinator("--shards=4")
        wait_until(lambda: nodes.metric("coordinator",
                                        "paramo_coordinator_leading"))
        nodes.failure_timeout = None
        nodes.start_coordinator("--failure-timeout=300ms", name="coordinator-2")
        both = f"{nodes.address},{nodes.address_of('coordinator-2')}"
        nodes.coordinator_route = both
        nodes.start_servers(wait=False)
        with Sites(both, "f", [[1], [2], [6]], secure=True, rounds=2) as run:
            run.step(0, 1, 2, 0, 1, 2, 0)
            with frozen(nodes.processes["coordinator"].pid):
                run.step(1)
            assert run.finish().aborted == 0
            assert (len(run.trained), run.model) == (6, [6])


def test_a_site_certificate_contributes_once_and_does_nothing_else(tmp_path):
    def connect(identity):
        return paramo.Federation("f", nodes.address,
                                 tls_dir=nodes.tls_dir(identity))

    def request(method, alias, **fields):
        with nodes.channel("site:b") as channel:
            return call(channel, f"Federations/{method}", federation="f",
                        site={"name": alias, "incarnation": 1}, **fields)

    with TlsCluster(tmp_path) as nodes:
        nodes.start()
        model = np.zeros(1)
        owner = connect("trainer").create(model, sites=2, rounds=1)
        site = connect("site:a")
        for forbidden in (site.describe, site.delete,
                          lambda: site.create(model, sites=2, rounds=9),
                          lambda: connect("site:c:other.").join(model)):
            with pytest.raises(paramo.PermissionDenied):
                forbidden()
        with site.join(model) as joined:
            known = request("PollRound", "x", extended=True).definition_id
            task = request("PollRound", "x", wait_ms=5000, definition_id=known,
                           extended=True)
            for alias, value in ("x", 4), ("y", 100):
                request("Contribute", alias, round_id=task.round_id,
                        phase=task.phase, contribution={"weight": 1},
                        parameters=1, values=np.float32(value).tobytes())
            assert joined.poll() == "train" and joined.submit()
        assert owner.describe().rejected == {"duplicate": 1}
        assert site.weights() == {"0": [2]}
        with (nodes.connect("reader") as reader,
              pytest.raises(paramo.PermissionDenied)):
            reader.table("federated.f.updates").pull([0])


def soak_many_random_kills(nodes):
    test_rounds_apply_exactly_once_under_random_kills(nodes, kills=30)


@pytest.mark.parametrize("settings", [{"reducer": "median"}, {"secure": True}])
def soak_1000_sites_fit_in_the_memory_limit(tmp_path, settings):
    # Otherwise each thread that waits for the GIL wakes every 5 ms.
    sys.setswitchinterval(10)
    size = int(os.environ.get("PARAMO_PARAMETERS", 250_000))
    crowd = "--connections-per-peer=2000"
    with StorageCluster(tmp_path, flags=["--memory-limit=512MiB", crowd],
                        coordinator_flags=[crowd]) as nodes:
        nodes.start()
        owner = paramo.Federation("f", nodes.address).create(
            np.zeros(size), sites=1000, quorum=1000, rounds=1, **settings)

        def wait_for(site, task):
            while site.poll() != task:
                pass

        def run(index):
            model = np.zeros(size, np.float32)
            with owner.join(model, index) as site:
                wait_for(site, "train")
                model.fill((index + 1) / 64)
                assert site.submit()
                if "secure" in settings:
                    wait_for(site, "evaluate")

        with ThreadPoolExecutor(1000) as pool:
            list(pool.map(run, range(1000)))
        assert owner.wait().history[0].accepted == 1000
        assert_array_equal(owner.weights()["0"], 500.5 / 64)
        peaks = [nodes.proc(name, "status", "VmHWM") / 1024
                 for name in ("server-1", "coordinator")]
        print("peak MiB of the server and the coordinator:", peaks)
        assert max(peaks) < 512
