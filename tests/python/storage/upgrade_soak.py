"""Clusters of this build and the last release; run by deploy/dev/upgrade.

PARAMO_RELEASED_BUILD names the build directory of the release, with its
programs and its Python package. PARAMO_OLDER_BUILD names that of the release
before it, with its coordinator, server and command line.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from collectives import strategy_test
from data import use_tags_test as use_tags
from support import worker_runs
from support.quotas import await_refusal, is_refused
from support.recovery_cluster import RecoveryCluster
from support.storage_cluster import CLI_PERIOD
from support.versions import make_model
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

RELEASED = Path(os.environ["PARAMO_RELEASED_BUILD"])
OLDER_BIN = str(Path(os.environ["PARAMO_OLDER_BUILD"]) / "bin")
BIN = {"released": str(RELEASED / "bin"), "current": os.environ["PARAMO_BIN"]}
ALL_BIN = BIN | {"older": OLDER_BIN}
# The refusal of an older process gives this upgrade step.
UPGRADE_STEP = "stop the cluster and upgrade all processes together"
SERVERS = ["server-1", "server-2", "server-3"]
COORDINATOR_FLAGS = [
    "--failure-timeout=60s",
    "--heartbeat-interval=200ms",
    "--restart-grace=5m",
]
KEYS = np.arange(600)
DIM = 5
TABLES = {
    "adam": {"rule": paramo.Adam(lr=0.1), "init": paramo.Normal(1)},
    "evicted": {"rule": paramo.Adagrad(lr=0.1), "memory_budget": 4096},
    "pending": {"rule": paramo.SGD(lr=0.1), "admit_after": 2},
    "bf16": {"rule": paramo.Momentum(lr=0.1), "storage": "bf16"},
}
# Pushes until its input ends. It answers each line of input, after one more
# push, with the number of pushes so far.
WORKER = """
import select, sys
import numpy as np
import paramo
with paramo.connect(sys.argv[1], timeout=120) as client:
    tables = [client.table("resident", dim=2, rule=paramo.SGD(lr=1)),
              client.table("evicted", dim=2, rule=paramo.SGD(lr=1),
                           memory_budget=1024)]
    keys, count, line = np.arange(64), 0, None
    while line != "":
        asked = select.select([sys.stdin], [], [], 0)[0]
        count += 1
        for table in tables:
            table.push(keys, np.ones((64, 2), np.float32))
            assert (table.pull(keys) == -count).all()
        if asked:
            line = sys.stdin.readline()
            print(count, flush=True)
"""
# Trains each named model for three steps with decay, and prints its rows.
TRAINER = """
import sys
import paramo.torch
import torch
with paramo.connect(sys.argv[1], timeout=120) as client:
    for name in sys.argv[2:]:
        rows = torch.nn.Embedding.from_pretrained(torch.ones(3, 2), False)
        model = torch.nn.Sequential(rows)
        plain = torch.optim.Adagrad(rows.parameters(), 0.1, weight_decay=0.3)
        with paramo.torch.distribute(model, plain, client, name=name,
                                     tables="0",
                                     existing="resume") as optimizer:
            for ids in [0, 1], [1], [0, 0]:
                optimizer.zero_grad()
                model(torch.tensor(ids)).square().sum().backward()
                optimizer.step()
            print(model(torch.arange(3)).tolist())
"""
# Publishes and promotes, and prints the numbers of the versions that it sees.
PUBLISHER = """
import sys
import paramo
with paramo.connect(sys.argv[1], timeout=120) as client:
    versions = paramo.Versions("shop", sys.argv[2])
    versions.promote(client.models.publish("shop", sys.argv[2]))
    print([x.number for x in versions.list()])
"""
# Searches with each kind of filter, and prints the keys that it finds.
SEARCHER = """
import sys
import paramo
with paramo.connect(sys.argv[1], timeout=120) as client:
    table = client.table("t", dim=1)
    table.assign([1, 2], [[1], [2]])
    for options in {"allow": [1]}, {"exclude": [2]}, {"exclude": [[2]]}:
        print(table.topk([[1]], 1, **options).keys.item())
"""
KEY_ROWS = {
    "optimizer": {"rule": "adam", "lr": 0.01},
    "model": {"kind": "deepfm", "dim": 5, "hidden": [4], "l2": 1},
}
RULES = [
    paramo.SGD(weight_decay=0.1),
    paramo.PartialRowwiseAdam(),
    paramo.RowwiseAdagrad(initial_accumulator_value=0.1),
]


class MixedCluster(RecoveryCluster):
    def start_as(self, version, name, *flags):
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PARAMO_BIN", ALL_BIN[version])
            if name == "coordinator":
                self.start_coordinator(*COORDINATOR_FLAGS, *flags)
            else:
                self.start_servers(name)

    def launch_refused(self, version, name):
        """Starts a server, and waits for the upgrade step in its log."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PARAMO_BIN", ALL_BIN[version])
            self.launch(name)
        self.wait_for_log(name, UPGRADE_STEP)

    def run_older(self, *words):
        command = [f"{OLDER_BIN}/paramo", *words, f"--address={self.address}"]
        return subprocess.run(command, capture_output=True, text=True)

    def create_as(self, coordinator, servers, replicas):
        self.start_as(
            coordinator,
            "coordinator",
            f"--servers={len(servers)}",
            f"--shards={self.shards}",
            f"--replicas={replicas}",
        )
        for name, version in zip(SERVERS, servers, strict=False):
            self.start_as(version, name)
        self.settle()

    def upgrade(self, name):
        self.terminate(name)
        self.start_as("current", name)

    def count_builds(self):
        return len({server["build"] for server in self.cli("server", "list")})


def train(client, seed):
    rng = np.random.default_rng(seed)
    for name, options in TABLES.items():
        table = client.table(name, dim=DIM, **options)
        for _ in range(4):
            keys = rng.choice(KEYS, 200, replace=False)
            table.push(keys, rng.standard_normal((200, DIM), np.float32))
        table.delete(rng.choice(KEYS, 20, replace=False))
        table.assign(KEYS[:9], rng.standard_normal((9, DIM), np.float32))


def contents(client):
    arrays = {}
    for name in TABLES:
        table = client.table(name)
        _, values, state = table.read(KEYS)
        assert values.any()
        arrays[name] = values.tobytes()
        for slot in *table.slots, "count":
            arrays[name, slot] = state[slot].tobytes()
        arrays[name, "topk"] = table.topk(np.ones(DIM, np.float32), k=5)[
            0
        ].tolist()
    return arrays


@pytest.mark.parametrize("coordinator", BIN)
def test_mixed_replicas_are_identical(tmp_path, coordinator):
    with MixedCluster(tmp_path) as nodes:
        nodes.create_as(coordinator, ["released", "current"], replicas=2)
        assert nodes.count_builds() == 2
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            # Draining a server moves its primaries to the other one.
            for server in 1, 2:
                train(client, seed=server)
                before = contents(client)
                nodes.cli("server", "drain", str(server))
                assert contents(client) == before
                train(client, seed=server + 2)
                before = contents(client)
                nodes.cli("server", "undrain", str(server))
            nodes.cli("server", "drain", "1")
            assert contents(client) == before
            client.snapshot("mixed", tmp_path / "snapshots")
            train(client, seed=5)
            client.restore("mixed", tmp_path / "snapshots", overwrite=True)
            assert contents(client) == before


def run_python(version, program, *arguments):
    """Returns the lines that the program prints."""
    old = {"PYTHONPATH": str(RELEASED / "python")}
    return subprocess.check_output(
        [sys.executable, "-c", program, *arguments],
        env=os.environ | (old if version == "released" else {}),
        text=True,
    ).splitlines()


def train_with_decay(version, nodes, *names):
    return run_python(version, TRAINER, nodes.address, *names)


@pytest.mark.parametrize("old", ["coordinator", "server-1"])
def test_weight_decay_passes_through_an_upgrade(tmp_path, old):
    coordinator, server = (
        "released" if name == old else "current"
        for name in ("coordinator", "server-1")
    )
    with MixedCluster(tmp_path) as nodes:
        nodes.create_as(coordinator, [server, "current"], replicas=2)
        _, first, second = train_with_decay("released", nodes, "a", "b", "b")
        assert train_with_decay("current", nodes, "c") == [first]
        nodes.upgrade(old)
        resumed = train_with_decay("current", nodes, "a", "c", "d")
        assert resumed == [second, second, first]
        assert train_with_decay("released", nodes, "d") == [second]


def test_rules_have_equal_mixed_replicas_after_a_kill(tmp_path):
    def read(client):
        batches = [client.table(rule.name).read(KEYS) for rule in RULES]
        return [x.values.tobytes() for x in batches]

    with MixedCluster(tmp_path) as nodes:
        nodes.create_as("current", ["released", "current"], replicas=2)
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            for rule in RULES * 3:
                table = client.table(
                    rule.name, dim=DIM, rule=rule, init=paramo.Normal(1)
                )
                table.push(KEYS, table.pull(KEYS) ** 2)
            before = read(client)
            nodes.kill(*nodes.servers)
            nodes.start_as("released", "server-1")
            nodes.start_as("current", "server-2")
            for server in "1", "2":
                nodes.settle()
                nodes.cli("server", "drain", server)
                assert read(client) == before
                nodes.cli("server", "undrain", server)


@pytest.mark.parametrize(
    "client, server", [("released", "current"), ("current", "released")]
)
def test_a_filter_applies_across_releases(tmp_path, client, server):
    with MixedCluster(tmp_path) as nodes:
        nodes.create_as("current", [server], replicas=1)
        assert run_python(client, SEARCHER, nodes.address) == ["1"] * 3


@pytest.mark.parametrize("old", ["coordinator", "server-1"])
def test_a_model_is_copied_in_a_mixed_cluster(tmp_path, old):
    entries = {name: {"placement": "table", "table": name} for name in TABLES}
    manifest = {"format": 1, "origin": "m", "entries": entries}
    coordinator, server = (
        "released" if name == old else "current"
        for name in ("coordinator", "server-1")
    )
    with MixedCluster(tmp_path) as nodes:
        nodes.create_as(coordinator, [server, "current"], replicas=2)
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            train(client, seed=1)
            paramo.Records(client, "m.model").commit(
                {"manifest": json.dumps(manifest).encode()}
            )
            client.models.copy("m", "n")
            nodes.upgrade(old)
            client.models.rename("n", "o")
            for name in TABLES:
                np.testing.assert_array_equal(
                    client.table(f"o.{name}").pull(KEYS),
                    client.table(name).pull(KEYS),
                )


@pytest.mark.parametrize(
    "source, target", [("released", "current"), ("current", "released")]
)
def test_shards_move_between_versions(tmp_path, source, target):
    with MixedCluster(tmp_path) as nodes:
        nodes.create_as("current", [source], replicas=1)
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            train(client, seed=1)
            before = contents(client)
            nodes.start_as(target, "server-2")
            assert nodes.count_builds() == 2
            nodes.cli("server", "drain", "1")
            nodes.kill("server-1")
            assert contents(client) == before


@pytest.mark.parametrize(
    "order",
    [["coordinator", *SERVERS], [*SERVERS, "coordinator"]],
    ids=["coordinator_first", "servers_first"],
)
def test_a_rolling_upgrade_fails_and_loses_no_push(tmp_path, order):
    with MixedCluster(tmp_path, servers=len(SERVERS)) as nodes:
        nodes.create_as("released", ["released"] * len(SERVERS), replicas=2)
        worker = subprocess.Popen(
            [sys.executable, "-c", WORKER, nodes.address],
            env={**os.environ, "PYTHONPATH": str(RELEASED / "python")},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        try:
            for name in order:
                print(file=worker.stdin, flush=True)
                assert worker.stdout.readline(), "the worker failed"
                nodes.upgrade(name)
                nodes.settle()
            count = int(worker.communicate(timeout=TIMEOUT)[0])
        finally:
            worker.kill()
            worker.wait()
        assert nodes.count_builds() == 1
        assert nodes.counts() == {"resident": {count}, "evicted": {count}}


# --evict requires a rebuilt replica. Faults last up to 2 s, and only one that
# outlasts the failure timeout makes the coordinator drop a replica.
@pytest.mark.parametrize(
    "flags",
    [
        ["--evict", "--failure-timeout=1s"],
        ["--rule=adam", "--failure-timeout=3s"],
    ],
    ids=["evict", "adam"],
)
def test_a_mixed_cluster_survives_faults(flags):
    subprocess.run(
        [
            binary("paramo-chaos"),
            f"--old-server={RELEASED}/bin/paramo-server",
            "--replicas=2",
            "--faults=16",
            "--seed=1",
            "--kinds=kill9,stop",
            *flags,
        ],
        check=True,
    )


@pytest.mark.parametrize("coordinator", BIN)
def test_mixed_servers_release_ended_sessions(tmp_path, coordinator):
    def visit():
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            table = client.table("visits", dim=1, rule=paramo.SGD(lr=1))
            table.push(KEYS, np.ones((len(KEYS), 1), np.float32))
            return table.pull(KEYS)

    def session_bytes():
        return [nodes.metric(x, "paramo_session_bytes") for x in SERVERS[:2]]

    environment = os.environ | {"PYTHONPATH": str(RELEASED / "python")}
    with MixedCluster(tmp_path) as nodes:
        nodes.start_as(
            coordinator,
            "coordinator",
            "--servers=2",
            "--shards=4",
            "--session-lease=6s",
        )
        for name in SERVERS[:2]:
            nodes.start_as("released", name)
        nodes.settle()
        with subprocess.Popen(
            [sys.executable, "-c", WORKER, nodes.address],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=environment,
            text=True,
        ) as worker:
            for _ in range(50):
                visit()
            nodes.upgrade("server-1")
            nodes.settle()
            # Only the worker's session stays, with 1.2 KB on each shard.
            wait_until(
                lambda: 0 < min(session_bytes()) and max(session_bytes()) < 7000
            )
            nodes.upgrade("server-2")
            assert int(worker.communicate("")[0]) > 0
        assert worker.returncode == 0
        # A released server gets a copy of the state, with its ended sessions.
        nodes.start_as("released", "server-3")
        nodes.cli("server", "drain", "1")
        assert (visit() == -51).all()
        nodes.settle()


@pytest.mark.parametrize("coordinator", BIN)
def test_a_quota_applies_in_a_mixed_cluster(tmp_path, coordinator):
    with MixedCluster(tmp_path) as nodes:
        nodes.create_as(coordinator, ["released", "current"], replicas=2)
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            rows = make_model(client, "ads.shop")
            nodes.cli("quota", "set", "ads.", "--bytes=1KB", "--rate=10MB")
            await_refusal(rows)
            nodes.upgrade("coordinator")
            assert [x["name"] for x in client.models.list()] == ["ads.shop"]
            await_refusal(rows)
            nodes.cli("quota", "remove", "ads.")
            wait_until(
                lambda: (
                    not any(is_refused(rows, 1000 + key) for key in range(32))
                )
            )


def test_a_released_publisher_keeps_the_archived_versions(tmp_path):
    store = tmp_path / "versions"
    with (
        paramo.LocalCluster(shards=2) as local,
        paramo.connect(local) as client,
    ):
        make_model(client, "shop")
        versions = paramo.Versions("shop", store)
        for _ in range(34):
            versions.promote(client.models.publish("shop", store))
        (seen,) = run_python("released", PUBLISHER, local.address, store)
        assert json.loads(seen) == list(range(1, 36))
        client.models.publish("shop")
        assert [x.number for x in versions.list()] == list(range(1, 37))
        assert len(versions.history()) == 35
        assert versions.promote(2).previous == 35
        assert versions.prune(keep=1) == [1, *range(3, 35)]


def start_worker(job, version):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PARAMO_BIN", BIN[version])
        return job.start(count=1)


def check_model(job, workers, version):
    """The release that begins a model decides its first bias. The release that
    ends the run decides the fields of its history."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PARAMO_BIN", BIN[version])
        job.check(workers, ignored=["history"])


@pytest.fixture
def data(tmp_path):
    """Has no equal rows, which the two releases hold out differently."""
    rows = np.random.default_rng(1).permutation(16**3)[:1003]
    columns = np.unravel_index(rows, (16, 16, 16))
    (tmp_path / "clicks.svm").write_text(
        "".join(
            f"{int(a > b)} {1 + a}:1 {20 + b}:1 {40 + c}:1\n"
            for a, b, c in zip(*columns, strict=True)
        )
    )
    return tmp_path


def write_job(nodes, data, root, strategy, **keys):
    job = strategy_test.Job(nodes.address, "job", data, root)
    job.write(strategy, sparse=True, **keys)
    return job


@pytest.mark.parametrize("strategy", ["ps", "hybrid"])
@pytest.mark.parametrize(
    "first, second", [("released", "current"), ("current", "released")]
)
def test_a_worker_of_another_release_is_refused(
    tmp_path, data, strategy, first, second
):
    with MixedCluster(tmp_path / "nodes") as nodes:
        nodes.create_as("current", ["released", "current"], replicas=2)
        job = write_job(nodes, data, tmp_path, strategy, workers=2, epochs=2)
        workers = start_worker(job, first)
        wait_until(
            lambda: any(x["live"] for x in nodes.cli("job", "list")), CLI_PERIOD
        )
        (refused,) = start_worker(job, second)
        assert refused.wait(TIMEOUT) != 0
        assert "with one release" in job.log(refused)
        check_model(job, workers + start_worker(job, first), first)


# A killed hybrid repeats the steps since its save, unlike the reference.
@pytest.mark.parametrize(
    "strategy, ending",
    [("ps", "kill"), ("ps", "terminate"), ("hybrid", "terminate")],
)
def test_a_worker_resumes_the_job_of_a_released_worker(
    tmp_path, data, strategy, ending
):
    with MixedCluster(tmp_path / "nodes") as nodes:
        nodes.create_as("released", ["released"], replicas=1)
        job = write_job(nodes, data, tmp_path, strategy, workers=1, epochs=6)
        with job.in_mid_training(lambda: start_worker(job, "released")) as old:
            getattr(old[0], ending)()
        assert old[0].wait(TIMEOUT) != 0
        for name in "coordinator", "server-1":
            nodes.upgrade(name)
        # A job that began again would train more than the reference does.
        check_model(job, start_worker(job, "current"), "released")


def test_an_older_server_is_refused(tmp_path):
    with MixedCluster(tmp_path) as nodes:
        nodes.create_as("current", ["current"], replicas=1)
        nodes.push("rows")
        nodes.launch_refused("older", "server-2")
        assert len(nodes.cli("server", "list")) == 1
        assert nodes.counts() == {"rows": {1}}


def test_an_older_coordinator_is_refused(tmp_path):
    with MixedCluster(tmp_path) as nodes:
        nodes.start_as("older", "coordinator", "--servers=1", "--replicas=1")
        nodes.launch_refused("current", "server-1")


def test_an_older_client_is_refused(tmp_path):
    with MixedCluster(tmp_path) as nodes:
        nodes.create_as("current", ["current"], replicas=1)
        nodes.push("rows")
        done = nodes.run_older("table", "erase", "rows", "--key=1")
        assert done.returncode != 0
        assert "upgrade the client" in done.stderr
        assert nodes.counts() == {"rows": {1}}


def test_an_older_cluster_upgrades_while_it_is_stopped(tmp_path):
    np.savez(tmp_path / "rows.npz", keys=KEYS, values=np.float32(KEYS)[:, None])
    with MixedCluster(tmp_path) as nodes:
        nodes.start_as("older", "coordinator", "--servers=2", "--shards=4")
        for name in nodes.servers:
            nodes.start_as("older", name)
        done = nodes.run_older("table", "import", "rows", tmp_path / "rows.npz")
        assert done.returncode == 0, done.stderr
        nodes.stop()
        for name in "coordinator", *nodes.servers:
            nodes.start_as("current", name)
        nodes.settle()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            assert (client.table("rows").pull(KEYS)[:, 0] == KEYS).all()


def train_day(version, nodes, day, job, *flags):
    """Trains the model `daily` with l2."""
    use_tags.write_day("daily", day, **job)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PARAMO_BIN", BIN[version])
        worker_runs.run(worker_runs.JOB, f"--address={nodes.address}", *flags)


@pytest.mark.parametrize("coordinator", BIN)
@pytest.mark.parametrize("job", [{}, KEY_ROWS], ids=["logistic", "key_rows"])
def test_l2_passes_through_an_upgrade(tmp_path, monkeypatch, coordinator, job):
    monkeypatch.chdir(tmp_path)
    with MixedCluster(tmp_path / "nodes") as nodes:
        nodes.create_as(coordinator, ["released", "current"], replicas=2)
        train_day("released", nodes, 0, job)
        with monkeypatch.context() as patch:  # the release decides the start
            patch.setenv("PARAMO_BIN", BIN["released"])
            worker_runs.train()
        train_day("current", nodes, 1, job)
        worker_runs.train(use_tags.LOAD)
        for name in "server-1", "coordinator":
            nodes.upgrade(name)
            nodes.settle()
        train_day("released", nodes, 2, job, use_tags.SAVE)
        worker_runs.train(use_tags.LOAD)
        use_tags.assert_like_reference()


@pytest.mark.parametrize("coordinator", BIN)
@pytest.mark.parametrize("server", BIN)
def test_rows_expire_in_a_mixed_cluster(tmp_path, coordinator, server):
    with MixedCluster(tmp_path) as nodes:
        nodes.create_as(coordinator, [server, "current"], replicas=2)
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            table = client.table("brief", dim=1, expire_after=1)
            table.assign(KEYS, np.ones((len(KEYS), 1), np.float32))
            wait_until(lambda: not table.read(KEYS).values.any(), 0.1)


@pytest.mark.parametrize("coordinator", BIN)
def test_a_crash_of_released_servers_loses_no_logged_push(
    tmp_path, coordinator
):
    with MixedCluster(tmp_path) as nodes:
        nodes.create_as(coordinator, ["released", "released"], replicas=2)
        for _ in range(3):
            nodes.push("logged")
        nodes.kill(*nodes.servers)
        for name in nodes.servers:
            nodes.start_as("current", name)
        nodes.settle()
        assert nodes.counts() == {"logged": {3}}
        assert "losses" not in [
            x["check"] for x in nodes.cli("status")["problems"]
        ]
