"""Health, `doctor`, `recover`, `wait` and clients name a step that helps."""

import json
import re
import shutil
import signal
from pathlib import Path

import pytest
from operated_cluster import OperatedCluster
from support.processes import PIPED, frozen
from support.recovery_cluster import KEYS, ONES, open_table
from support.storage_cluster import CLI_PERIOD, copy_sparse
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary


def create(cluster):
    for name in [*cluster.coordinators, *cluster.servers]:
        cluster.start(name)
        wait_until((cluster.root / f"{name}.ready").exists)  # fixes the numbers
    cluster.push("rows")
    cluster.settle()


def await_problem(cluster, check, phrase):
    def find():
        problems = (cluster.ask("status") or {}).get("problems", [])
        matches = [x for x in problems if x["check"] == check]
        return next((x for x in matches if phrase in x["advice"]), None)

    return wait_until(find, CLI_PERIOD)


def await_ready(cluster, *flags):
    done = cluster.say("wait", "cluster", f"--timeout={TIMEOUT}s", *flags)
    assert done.returncode == 0, done.stderr


def await_hint(call, phrase):
    """Returns the first timeout of `call` whose hint has the phrase."""

    def time_out():
        with pytest.raises(paramo.DeadlineExceeded) as raised:
            call(deadline=0.3)
        return phrase in raised.value.hint and raised.value

    return wait_until(time_out)


def test_the_survivor_serves_once_the_dead_servers_are_drained(tmp_path):
    with OperatedCluster(tmp_path, replicas=3) as cluster:
        create(cluster)
        with paramo.connect(cluster.address, timeout=TIMEOUT) as client:
            table = client.table("rows")
            cluster.crash("server-2", "server-3")
            problem = await_problem(cluster, "shards", "`paramo server drain`")
            error = await_hint(lambda **x: table.pull(KEYS, **x), "drain")
            assert error.hint == problem["advice"]
            assert "more than half of the servers are down" in error.message
        _, refusal = cluster.refused("cluster", "recover", "--timeout=1s")
        assert problem["advice"] in refusal

        for name in "server-2", "server-3":
            cluster.cli("server", "drain", name, "--within=0s")
            cluster.servers.remove(name)
        await_problem(cluster, "shards", "with --replicas 1")
        assert cluster.counts() == {"rows": {1}}
        assert "with --replicas 1" in cluster.say("cluster", "recover").stderr

        cluster.replicas = 1
        cluster.stop("coordinator")
        cluster.start()
        await_ready(cluster)
        cluster.push("rows")
        assert cluster.counts() == {"rows": {2}}


def test_a_drained_server_is_not_missed_after_a_power_loss(tmp_path):
    with OperatedCluster(tmp_path, servers=2) as cluster:
        create(cluster)
        cluster.cut_power(*cluster.processes)
        cluster.start("coordinator", "server-1")
        await_problem(cluster, "shards", "start the missing servers")
        wait_until(lambda: cluster.ask("server", "drain", "2", "--within=0s"))
        await_problem(cluster, "shards", "recovers with --yes-lose-data")
        assert cluster.recover("--yes-lose-data")["promoted"] == cluster.shards


def lose_node(cluster):
    cluster.crash("server-1")
    cluster.wipe("server-1")
    cluster.lose_store()


def test_survivors_are_recovered_although_an_empty_server_came_first(tmp_path):
    with OperatedCluster(tmp_path) as cluster:
        create(cluster)
        lose_node(cluster)
        with frozen(*(x.pid for x in cluster.processes.values())):
            cluster.start()
            await_problem(cluster, "shards", "1 of 3 servers")
        cluster.wait_for_log("coordinator", "paramo cluster recover")
        for command in ["status"], ["doctor"], ["wait", "cluster"]:
            done = cluster.say(*command, "--timeout=1s")
            assert done.returncode == 1
            assert "`paramo cluster recover`" in done.stdout + done.stderr

        assert cluster.recover("--allow-missing-servers")["rebuilt"]
        assert cluster.counts() == {"rows": {1}}
        problem = await_problem(cluster, "other clusters", "empty data dir")
        assert cluster.address_of("server-1") in problem["found"]
        cluster.stop("server-1")
        cluster.wipe("server-1")
        cluster.start()
        cluster.settle()
        wait_until(lambda: set(cluster.problems()) == {"losses"}, CLI_PERIOD)


def test_survivors_are_named_after_the_empty_cluster_was_used(tmp_path):
    with OperatedCluster(tmp_path) as cluster:
        create(cluster)
        lose_node(cluster)
        with frozen(*(x.pid for x in cluster.processes.values())):
            cluster.start_coordinator()
            cluster.start("server-1")
            cluster.push("new")
        problem = await_problem(cluster, "other clusters", "an empty store")
        assert "hold the tables of another cluster" in problem["found"]
        assert problem["advice"] in cluster.say("cluster", "recover").stderr

        cluster.lose_store()
        cluster.start()
        wait_until(
            lambda: (
                "two different clusters"
                in cluster.say("cluster", "recover", "--timeout=1s").stderr
            )
        )
        lose_node(cluster)
        cluster.start("coordinator")
        assert cluster.recover("--allow-missing-servers")["rebuilt"]
        assert cluster.counts() == {"rows": {1}}


def test_a_standby_does_not_hide_that_the_store_is_lost(tmp_path):
    if shutil.which("etcd") is None:
        pytest.skip("etcd is not installed")
    with OperatedCluster(tmp_path, servers=2, etcd=True) as cluster:
        cluster.start()
        cluster.push("rows")
        lose_node(cluster)
        for name in cluster.coordinators:  # the first one leads
            cluster.start(name)
            cluster.wait_for_log("coordinator", "paramo cluster recover")

        def refuse_client():
            with pytest.raises(paramo.Unavailable) as raised:
                paramo.connect(cluster.address, timeout=1)
            return str(raised.value)

        def names_both(text):
            return " leads" in text and "paramo cluster recover" in text

        wait_until(
            lambda: names_both(cluster.say("status", "--timeout=1s").stderr)
        )
        wait_until(lambda: names_both(refuse_client()))
        wait_until(
            lambda: (
                "--allow-missing-servers"
                in cluster.say("cluster", "recover", "--timeout=1s").stderr
            )
        )


def test_nothing_is_ready_after_a_power_loss_with_uneven_primaries(tmp_path):
    with OperatedCluster(tmp_path) as cluster:
        cluster.shards = 128
        create(cluster)
        cluster.stop("server-1")
        cluster.start()
        cluster.settle()
        cluster.cut_power(*cluster.processes)
        # The balancer may start long before the old processes count as down.
        cluster.failure_timeout = "4s"
        cluster.coordinator_flags = ["--balance-after=200ms"]
        cluster.start()

        def is_offline():
            done = cluster.say(
                "wait", "cluster", "--allow-care", "--timeout=1s"
            )
            assert done.returncode == 1
            return "power loss" in done.stderr

        wait_until(is_offline)
        problem = await_problem(cluster, "shards", "--yes-lose-data")
        with paramo.connect(cluster.address, timeout=TIMEOUT) as client:
            table = client.table("rows")
            error = await_hint(
                lambda **x: table.push(KEYS, ONES * 0, **x), "recover"
            )
            assert re.search(r"shard \d+ is offline: .* power loss", str(error))
            assert "refresh the shard map" not in str(error)
            assert error.hint == problem["advice"]
        cluster.recover("--yes-lose-data")
        await_ready(cluster, "--allow-care")


def test_a_refusal_leaves_health_once_the_copy_is_marked(tmp_path):
    with OperatedCluster(tmp_path, servers=2) as cluster:
        create(cluster)
        cluster.stop("server-1")
        cluster.copy_directory("server-1", "backup")
        cluster.start()
        cluster.settle()
        cluster.push("rows")
        cluster.stop("server-1")
        cluster.put_back("backup", "server-1")
        cluster.start()
        assert cluster.processes.pop("server-1").wait(TIMEOUT) == 1
        await_problem(cluster, "servers", "older data directory")

        (tmp_path / "server-1/RESTORED").touch()
        cluster.start()
        await_ready(cluster)  # in less time than an unsolved refusal lasts
        assert cluster.counts() == {"rows": {2}}


def fill_local_cluster(local):
    with paramo.connect(local, timeout=TIMEOUT) as client:
        open_table(client, "logged").push(KEYS, ONES)
        open_table(client, "synced", durability="synced").push(KEYS, ONES)


def test_a_local_cluster_serves_again_after_a_power_loss(tmp_path):
    with paramo.LocalCluster(servers=2, directory=tmp_path / "on") as local:
        fill_local_cluster(local)
        with frozen(*(process["pid"] for process in local.processes)):
            copy_sparse(tmp_path / "on", tmp_path / "cut")
    with (
        paramo.LocalCluster(servers=2, directory=tmp_path / "cut") as local,
        paramo.connect(local) as client,
    ):
        assert (client.table("synced").pull(KEYS) == -1).all()
        assert (client.table("logged").pull(KEYS) == -1).all()


def test_a_local_cluster_that_needs_an_operator_says_so(tmp_path, processes):
    with paramo.LocalCluster(servers=2, directory=tmp_path) as local:
        fill_local_cluster(local)
    for name in "server-1", "server-2":
        Path(tmp_path, name, "RESTORED").touch()
    with pytest.raises(paramo.FailedPrecondition) as raised:
        paramo.LocalCluster(servers=2, directory=tmp_path).start()
    assert re.search(
        r"is offline.*cluster recover.*paramo dev", str(raised.value)
    )

    dev = processes.start(
        [binary("paramo"), "dev", "--servers=2", f"--dir={tmp_path}"]
        + ["--output=json"],
        **PIPED,
    )
    notice = next(line for line in dev.stderr if "cluster recover" in line)
    address = re.search(r"--address (\S+)", notice)[1]
    recovery = processes.start(
        [binary("paramo"), "cluster", "recover", "--yes-lose-data"]
        + [f"--address={address}", f"--timeout={TIMEOUT}s"]
    )
    assert recovery.wait(TIMEOUT) == 0
    assert json.loads(dev.stdout.readline())["address"] == address
    with paramo.connect(address) as client:
        assert (client.table("synced").pull(KEYS) == -1).all()
    dev.send_signal(signal.SIGINT)
    assert dev.wait(TIMEOUT) == 0
