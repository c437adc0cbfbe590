"""Follows the manual's steps after the loss of a whole cluster."""

import os
import re

import pytest
from support.local_cluster import PatientCluster
from support.manual_blocks import read
from support.snapshots import cli, contents, run, train
from support.terminal import BUILD, Terminal
from support.versions import make_model
from support.waiting import wait_until

import paramo


def list_settings(cluster):
    quotas = cli(cluster, "quota", "list")
    schedules = cli(cluster, "snapshot", "schedules")
    keys = "name", "url", "tables", "interval_seconds", "keep"
    return (
        [(x["prefix"], x["stored_limit"], x["rate_limit"]) for x in quotas],
        [[x[key] for key in keys] for x in schedules],
    )


def advised_commands(cluster, *arguments):
    result = run(cluster, "snapshot", "restore", *arguments, "--dry-run")
    assert result.returncode == 0, result.stderr
    return re.findall(r"is missing here.*`(.*)`", result.stderr)


def test_the_steps_bring_back_models_jobs_quotas_and_schedules(tmp_path):
    store = tmp_path / "snapshots"
    with PatientCluster(shards=2) as lost, paramo.connect(lost.address) as old:
        table = make_model(old, "ads.clicks")
        make_model(old, "feed.ranker")
        with pytest.raises(InterruptedError), old.job("ads.clicks-job") as job:
            train(table, [1])
            job.clock()
            table.pull([1])
            raise InterruptedError
        old.models.publish("ads.clicks", tmp_path / "versions")
        cli(old, "quota", "set", "ads.", "--bytes", "200GB", "--rate", "100MB")
        old.set_snapshot_schedule("hourly", store, every=3600, keep=24)
        name = wait_until(lambda: old.snapshot_schedules()[0].last_snapshot)
        rows, settings = contents(table), list_settings(old)

    page = read("docs/operate/recovery.md")
    steps = page.split("## A lost cluster")[1].split("\n## ")[0]
    steps = steps.replace("hourly-20260301-120000", name)
    with (
        PatientCluster(shards=4) as local,
        paramo.connect(local.address) as new,
        Terminal(tmp_path) as terminal,
    ):
        snapshot = name, "--from", store
        quota, schedule = advised_commands(new, *snapshot)
        assert quota in steps
        assert schedule.replace(str(store), "snapshots") in steps
        # The quota does not concern this model, and a copy replaces nothing.
        model = "--model", "feed.ranker"
        assert advised_commands(new, *snapshot, *model) == [schedule]
        assert not advised_commands(new, *snapshot, "--prefix", "copy.")
        restored = new.restore(name, store, tables="ads.clicks.rows")
        assert [x.split("`")[1] for x in restored.warnings] == [quota, schedule]
        new.drop("ads.clicks.rows")

        terminal.env["PATH"] = f"{BUILD / 'bin'}:{os.defpath}"
        terminal.env["PARAMO_ADDRESS"] = local.address
        terminal.follow(steps)

        assert list_settings(new) == settings
        assert contents(new.table("ads.clicks.rows")) == rows
        assert not advised_commands(new, *snapshot, "--overwrite")
        assert new.models.publish("ads.clicks").number == 3
        with new.job("ads.clicks-job") as job:
            assert job.step == 1
        wait_until(lambda: new.snapshot_schedules()[0].last_snapshot)
        assert not new.snapshot_schedules()[0].last_error
