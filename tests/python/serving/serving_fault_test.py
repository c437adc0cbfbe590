"""Serving replicas through switches, restarts, damage and shutdown."""

import os
import random

import numpy as np
import pytest
from support.local_cluster import PatientCluster
from support.processes import frozen, spawn
from support.serving import page, plain_channel, release, repeating, serve
from support.snapshots import command, train
from support.tls import call, cli, sign
from support.versions import describe, make_model
from support.waiting import TIMEOUT, wait_until

import paramo

KEYS = np.arange(64)


@pytest.fixture(scope="module")
def published(tmp_path_factory):
    """A store whose cluster is gone. In version v, all of KEYS hold v."""
    store = tmp_path_factory.mktemp("store")
    with paramo.connect(PatientCluster(shards=2)) as cluster:
        table = make_model(cluster, "m", 150)
        for number in range(1, 7):
            table.assign(KEYS, np.full((len(KEYS), 32), number, np.float32))
            release(cluster, "m", store)
    return store


def read(client, **options):
    got = client.lookup({"m.rows": KEYS}, **options)
    assert (got.rows["m.rows"] == got.version).all()
    return got.version


def read_plainly(channel, version=0):
    reply = call(
        channel,
        "Serving/Lookup",
        target={"version": version},
        tables=[{"name": "m.rows", "keys": KEYS.tolist()}],
    )
    assert (np.frombuffer(reply.tables[0].values, "<f4") == reply.version).all()
    return reply.version


def test_no_request_fails_or_mixes_versions(published):
    seed = int(os.environ.get("PARAMO_SEED", random.randrange(10**6)))
    print("PARAMO_SEED", seed)
    choose, versions = random.Random(seed), paramo.Versions("m", published)

    def forward_pass():
        version = read(client)
        assert read(client, version=version) == version

    def without_retries():
        version = read_plainly(channel)
        assert read_plainly(channel, version) == version

    group = serve("m", published, "--grace=1s", shards=2, copies=2)
    with (
        group as (local, client),
        plain_channel(local.addresses[0]) as channel,
        repeating(forward_pass, forward_pass, without_retries) as progress,
    ):
        for turn, victim in enumerate(choose.sample(range(1, 4), 3) * 2):
            if turn % 3 == 2:
                move = versions.rollback()
            else:
                move = versions.promote(choose.randint(1, 6))
            local.kill(victim)
            if turn % 2:
                local.wait_for(move.version)
            local.restart(victim)
            local.wait_for(move.version)
            assert read(client) == move.version
            progress()


def test_a_frozen_replica_is_bypassed(published):
    group = serve("m", published, shards=2, copies=2, version=3)
    with group as (local, client):
        alone = paramo.Replicas(local.addresses[1], deadline=TIMEOUT)
        assert read(alone) == 3
        with frozen(local.pids[1]):
            assert {read(client) for _ in range(12)} == {3}
            with pytest.raises(paramo.DeadlineExceeded,
                               match=local.addresses[1]):
                read(alone, deadline=0.1)
        assert read(alone) == 3


def is_unavailable(client):
    """Returns False if a busy machine has delayed the refusal."""
    with pytest.raises((paramo.Unavailable, paramo.DeadlineExceeded)) as raised:
        read(client, deadline=1)
    return raised.type is paramo.Unavailable


def test_a_switch_waits_for_every_shard(published):
    versions = paramo.Versions("m", published)
    versions.promote(1)
    with serve("m", published, shards=2) as (local, client):
        local.kill(1)
        wait_until(lambda: is_unavailable(client))
        versions.promote(2)
        wait_until(lambda: 2 in client.status()[0]["loaded"])
        assert [x["version"] for x in client.status()] == [1, 0]
        local.restart(1)
        local.wait_for(2)
        assert read(client) == 2


@pytest.mark.parametrize("fault", ["flipped", "missing"])
def test_a_damaged_version_is_not_served(cluster, name, tmp_path, fault):
    table = make_model(cluster, name)
    release(cluster, name, tmp_path)
    before = set(tmp_path.glob("**/chunks/*/*"))
    with serve(name, tmp_path, shards=2) as (local, client):
        train(table, [1])
        version = cluster.models.publish(name)
        chunk = (set(tmp_path.glob("**/chunks/*/*")) - before).pop()
        intact = chunk.read_bytes()
        chunk.write_bytes(intact[::-1])
        paramo.Versions(name, tmp_path).promote(version)
        if fault == "missing":
            chunk.unlink()
        http = local.metrics_addresses[0]
        for restarted in [], [0], [0, 1]:
            for index in restarted:
                local.kill(index)
            for index in restarted:
                local.restart(index, wait=False)
            local.wait_for(1)
            wait_until(lambda: chunk.name in page(http, "/healthz")[1])
            assert page(http, "/readyz")[0] == 200
            assert "paramo_serve_healthy 0" in page(http, "/metrics")[1]
            assert client.lookup({table.name: KEYS}).version == 1
        with pytest.raises(paramo.DataLoss, match=chunk.name):
            client.describe(version=2)
        with pytest.raises(paramo.DataLoss, match=chunk.name):
            paramo.LocalReplicas(name, tmp_path, version=2).start()
        assert client.status()[0]["rows_read"] == 100  # despite the retries
        chunk.write_bytes(intact)
        local.wait_for(2)
        wait_until(lambda: page(http, "/healthz")[0] == 200)


def test_it_outlasts_its_store_and_a_new_shape(cluster, name, tmp_path):
    table, store = make_model(cluster, name), tmp_path / "store"
    local = paramo.LocalReplicas(name, store)
    with pytest.raises(paramo.NotFound, match="no version is published"):
        local.start()
    with local.start(wait=False):
        local.wait_for(release(cluster, name, store))
        client = paramo.Replicas(local, deadline=TIMEOUT)
        store.rename(tmp_path / "away")
        wait_until(lambda: "missing" in (client.status()[0]["problem"] or ""))
        assert client.lookup({table.name: KEYS}).found[table.name].all()
        (tmp_path / "away").rename(store)
        cluster.models.delete(name)
        cluster.table(table.name, 3).assign([1], [[1, 2, 3]])
        describe(cluster, name, table.name)
        local.wait_for(release(cluster, name, store))
        got = client.lookup({table.name: [1, 2]})
        assert got.rows[table.name].tolist() == [[1, 2, 3], [0, 0, 0]]


@pytest.mark.parametrize("drains", [False, True])
def test_sigterm(published, tmp_path, drains):
    ready = tmp_path / "ready"
    flags = ["--model=m", "--listen=127.0.0.1:0", *["--drain-time=1h"] * drains]
    with spawn(
        command("serve", "--store", published, "--ready-file", ready, *flags)
    ) as process:
        try:
            wait_until(ready.exists)
            at = dict(x.split("=") for x in ready.read_text().split())
            with plain_channel(at["address"]) as channel:
                check = channel.unary_unary("/grpc.health.v1.Health/Check")
                assert check(b"") == b"\x08\x01"  # SERVING
                process.terminate()
                if drains:
                    wait_until(lambda: check(b"") == b"\x08\x02")
                    assert page(at["metrics"], "/readyz")[0] == 503
                    assert read_plainly(channel, 4) == 4
            assert drains or process.wait(TIMEOUT) == 0
        finally:
            process.kill()


def test_tls_roles_and_prefixes(published, tmp_path):
    certs = tmp_path / "certs"
    cli("certs", "init", certs)

    def connect(identity):
        folder = sign(tmp_path / identity, certs / "ca", identity)
        return paramo.Replicas(local, tls_dir=folder, deadline=TIMEOUT)

    flag = f"--tls-dir={certs}/node"
    with serve("m", published, flag, shards=2, version=2) as (local, plain):
        assert read(connect("reader")) == read(connect("reader:x:m.")) == 2
        for identity in "site", "node", "reader:x:ads.", "reader:x:m.model":
            with pytest.raises(paramo.PermissionDenied):
                read(connect(identity))
        assert "TLS" in plain.status()[0]["problem"]


def test_bad_flags_name_their_cause(published):
    assert "--model and --store" in cli("serve", check=False)
    base = "serve", "--check-config", "--model=m", f"--store={published}"
    for flags, cause in {
        "--shards=2": "--peers",
        "--peers=127.0.0.1:1": "--replica",
        "--peers=127.0.0.1:1 --replica=1": "from 0 to 0",
        "--alias=a --model-version=1": "either",
        "--alias=A": "alias",
        "--approximate=m.rows:l2": "TABLE:cosine",
        "--memory-limit=1MiB": "256",
        "--listen=0.0.0.0:0": "--insecure-listen",
    }.items():
        assert cause in cli(*base, *flags.split(), check=False)
    with pytest.raises(paramo.FailedPrecondition, match="--unknown"):
        paramo.LocalReplicas("m", published, flags=["--unknown"]).start()
