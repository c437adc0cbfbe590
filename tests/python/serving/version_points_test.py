"""A process is killed at each point of a publish, a promotion and a switch."""

import os
import subprocess

import numpy as np
import pytest
from support.fault_points import FaultPoints, point_names
from support.processes import started
from support.serving import (
    plain_channel,
    release,
    repeating,
    serve,
    wrap_replica,
)
from support.snapshots import command, contents, train
from support.tls import call
from support.versions import contents_of, make_model
from support.waiting import wait_until

import paramo


def points(prefix):
    return [name for name in point_names() if name.startswith(prefix)]


@pytest.fixture
def faults():
    with FaultPoints() as faults:
        yield faults


def kill_command_at(faults, point, *arguments):
    environment = os.environ | faults.environment
    with (
        faults.hold(point) as hold,
        started(command("model", *arguments), env=environment) as process,
    ):
        wait_until(lambda: hold.held or process.poll() is not None)
        assert hold.held == [process.pid]


@pytest.mark.parametrize("point", points("client.publish."))
def test_a_version_is_complete_or_absent(
    cluster, name, tmp_path, faults, point
):
    def change(notes):
        train(table, [len(states)])
        states[notes] = contents(table)

    def check_versions():
        listed = versions.list()
        for version in listed:
            assert contents_of(cluster, name, version) == states[version.notes]
        return [(version.number, version.notes) for version in listed]

    table, states = make_model(cluster, name), {}
    versions = paramo.Versions(name, tmp_path)
    change("first")
    cluster.models.publish(name, tmp_path, notes="first", keep=1)
    change("killed")
    arguments = name, "--notes=killed", f"--address={cluster.address}"
    kill_command_at(faults, point, "publish", *arguments)
    last = (2, "killed") if point.endswith(".registered") else (1, "first")
    assert check_versions() == [last]
    change("retry")
    cluster.models.publish(name, notes="retry")
    assert check_versions() == [(last[0] + 1, "retry")]


def test_a_killed_copy_resumes(cluster, name, tmp_path, faults):
    table, target = make_model(cluster, name), tmp_path / "target"
    cluster.models.publish(name, tmp_path)
    arguments = name, 1, f"--store={tmp_path}", f"--to={target}"
    point = "client.copy_version.pinned"
    kill_command_at(faults, point, "copy-version", *arguments)
    with pytest.raises(paramo.NotFound, match="no version is published"):
        paramo.Versions(name, target).list()
    kept, missing = sorted(target.glob("models/*/chunks/*/*"))[:2]
    missing.unlink()
    written = kept.stat().st_mtime_ns
    assert paramo.Versions(name, tmp_path).copy(1, target).number == 1
    assert kept.stat().st_mtime_ns == written
    assert contents_of(cluster, name, 1, target) == contents(table)


@pytest.mark.parametrize("point", points("client.alias."))
def test_an_alias_moves_once(cluster, name, tmp_path, faults, point):
    make_model(cluster, name)
    release(cluster, name, tmp_path)
    cluster.models.publish(name)
    versions = paramo.Versions(name, tmp_path)
    kill_command_at(faults, point, "promote", name, 2, f"--store={tmp_path}")
    moved = point.endswith(".committed")
    assert versions.aliases() == {"production": 2 if moved else 1}
    versions.promote(2)
    assert [change.version for change in versions.history()] == [1, 2]
    assert versions.rollback().version == 1


@pytest.mark.parametrize("point", points("serve.switch."))
def test_no_lookup_fails_or_mixes_versions(
    cluster, name, tmp_path, faults, point, monkeypatch
):
    def release_rows_of(number):
        table.assign(keys, np.full((len(keys), 32), number, np.float32))
        assert release(cluster, name, tmp_path) == number

    def read():
        got = client.lookup({table.name: keys})
        assert (got.rows[table.name] == got.version).all()
        return got.version

    def version_on_first_replica():
        tables = [{"name": table.name, "keys": [0]}]
        with plain_channel(local.addresses[0]) as channel:
            return call(channel, "Serving/Lookup", tables=tables).version

    table, keys = make_model(cluster, name), np.arange(64)
    release_rows_of(1)
    monkeypatch.setenv("PARAMO_BIN", str(wrap_replica(faults, tmp_path)))
    with (
        serve(name, tmp_path, copies=2) as (local, client),
        repeating(read) as await_reads,
    ):
        with faults.hold(point, pid=local.pids[0]) as hold:
            release_rows_of(2)
            hold.wait()
            switched = point.endswith(".after")
            assert version_on_first_replica() == (2 if switched else 1)
            await_reads()
            local.kill(0)
        await_reads()
        local.restart(0)
        local.wait_for(2)
        assert read() == version_on_first_replica() == 2


def test_a_promotion_that_loses_to_retention_says_so(
    cluster, name, tmp_path, faults
):
    table = make_model(cluster, name)
    cluster.models.publish(name, tmp_path, keep=1)
    promote = command("model", "promote", name, 1, f"--store={tmp_path}")
    options = {"env": os.environ | faults.environment, "text": True}
    with (
        faults.hold("client.alias.chosen") as hold,
        subprocess.Popen(promote, stderr=subprocess.PIPE, **options) as process,
    ):
        try:
            wait_until(lambda: hold.held or process.poll() is not None)
            train(table, [1])
            cluster.models.publish(name)
        finally:
            hold.release()
        assert "retention has deleted version 1" in process.stderr.read()
