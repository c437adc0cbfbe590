"""A version knows its days, and the gate of a day takes the user's rules."""

import gzip
import json
import re
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from commands import release_test
from commands.release_test import NOT_PROMOTED, day, worker
from sklearn import metrics
from support.snapshots import cli, cli_error
from support.worker_runs import needs_parquet, predict

import paramo

faults = release_test.faults

DATA = {"format": "csv", "file": "today.csv", "label": "click"}
COLUMNS = {"numeric": ["price"], "categorical": ["item"]}


def make_rows(seed: int, count: int = 6000) -> pd.DataFrame:
    random = np.random.default_rng(seed)
    item, shop = random.integers(0, 20, (2, count))
    price = random.uniform(1, 3, count).round(3)
    logit = 2 * (item % 2) + 2 * (shop % 2) - price - 1
    click = 1 * (random.logistic(size=count) < logit)
    columns = {"click": click, "price": price, "item": item, "shop": shop}
    return pd.DataFrame(columns)


def write_job(name: str, data: Any = None, model: Any = None, **keys: Any):
    job = {"job": name, "data": DATA | COLUMNS | (data or {})}
    job["model"] = model or {"kind": "logistic"}
    job["release"] = {"store": "versions"} | keys
    Path("job.yaml").write_text(json.dumps(job))


def train(rows: pd.DataFrame | int, *flags: str, status: int = 0) -> str:
    frame = make_rows(rows) if isinstance(rows, int) else rows
    frame.to_csv("today.csv", index=False)
    return day(*flags, status=status)


def production(name: str) -> paramo.Version:
    return paramo.Versions(name, "versions").get("production")


def score(name: str, version: int) -> np.ndarray:
    flags = "--store=versions", f"--model-version={version}"
    return predict("reference.csv", "--model", name, *flags)


def test_a_promoted_day_is_repaired_as_its_refusal_says(local, name):
    write_job(name)
    for seed, label in enumerate("abcd"):
        train(seed, f"--day={label}")
    log = train(9, "--day=b", status=NOT_PROMOTED)
    (command,) = re.findall("`paramo (model rollback .*?)`", log)
    assert cli(local, *command.split())["version"] == 1
    assert "first correct day b" in train(2, "--day=c", status=NOT_PROMOTED)
    for seed, label in (9, "b"), (2, "c"), (3, "d"):
        train(seed, f"--day={label}")
    assert "other rows" in train(1, "--day=b", status=NOT_PROMOTED)
    assert "moved back" in train(1, "--day=e", status=NOT_PROMOTED)
    assert "same rows as day d" in train(3, "--day=e", status=NOT_PROMOTED)
    assert "files of all days" in train(8, "--day=a", status=NOT_PROMOTED)
    assert cli(local, "model", "versions", name)[-1]["days"] == list("abcd")
    listed = cli(local, "model", "versions", name, "--days=production")
    assert listed == [{"day": x} for x in "abcd"]


@pytest.mark.parametrize(
    "kind", ["csv", pytest.param("parquet", marks=needs_parquet)]
)
def test_the_same_rows_are_the_same_day_in_any_export(local, name, kind):
    write_job(name)
    train(1)
    train(2)
    Path("parts").mkdir()
    rows = make_rows(2).sample(frac=1, random_state=0).assign(exported="now")
    for part, half in enumerate([rows[:1000], rows[1000:]]):
        if kind == "parquet":
            half.to_parquet(f"parts/{part}.parquet")
        else:
            text = half.to_csv(index=False, sep=";").encode()
            Path(f"parts/{part}.csv.gz").write_bytes(gzip.compress(text))
    export = {"format": kind, "file": "parts"}
    write_job(name, export)
    assert "joined job" not in day()
    more = {"categorical": ["item", "shop"], "absent_columns": "missing"}
    write_job(name, export | more)
    assert "joined job" not in day()
    cli(local, "model", "rollback", name)
    assert "moved back" in day(status=NOT_PROMOTED)
    write_job(name)
    rows.loc[rows.index[3000], "price"] += 0.001
    train(rows)
    assert production(name).day_count == 2


def test_an_erasure_brings_no_rolled_back_day_back(local, name):
    write_job(name)
    train(1, "--day=good")
    train(2, "--day=bad")
    cli(local, "model", "rollback", name)
    cli(local, "table", "erase", name, "--column=item", "--key=7")
    cli(local, "model", "publish", name)
    refusal = cli_error(local, "model", "promote", name, 3, "--force")
    assert "undo the rollback of the day bad" in refusal
    assert "--change-days" in refusal
    cli(local, "model", "resume", name, "production", "--yes")
    cli(local, "model", "publish", name)
    cli(local, "model", "promote", name, 4)
    cli(local, "model", "unalias", name, "production")
    cli(local, "model", "promote", name, 4)
    assert cli(local, "model", "prune", name, "--keep=1")["deleted"] == [
        1,
        2,
        3,
    ]
    train(2, "--day=bad", status=NOT_PROMOTED)
    train(3, "--day=next")
    assert production(name).days == ["good", "next"]


def test_the_gate_knows_production_after_an_erasure(local, name):
    make_rows(0).to_csv("reference.csv", index=False)
    write_job(name, gate={"reference": "reference.csv"})
    train(1)
    figures = production(name).metrics
    cli(local, "model", "resume", name, "production", "--yes")
    cli(local, "model", "publish", name)
    cli(local, "model", "unalias", name, "production")
    cli(local, "model", "promote", name, 2)
    assert cli(local, "model", "prune", name, "--keep=1")["deleted"] == [1]
    assert production(name).metrics == figures
    rows = make_rows(2)
    few = rows.assign(click=rows.click.where(rows.index % 10 == 0, 0))
    assert "share of positives" in train(few, status=NOT_PROMOTED)
    assert "`price`" in train(rows.assign(price=0), status=NOT_PROMOTED)
    assert "the gate could" not in train(rows)


def test_a_day_says_that_production_has_no_figures(local, cluster, name):
    write_job(name)
    train(1)
    # Like a version that release 0.11.0 published after a resume.
    paramo.Records(cluster, f"{name}.model").commit({"run": None})
    cli(local, "model", "publish", name)
    cli(local, "model", "unalias", name, "production")
    cli(local, "model", "promote", name, 2)
    assert "could not compare" in train(2)


def test_broken_days_are_refused_and_odd_ones_are_not(name):
    write_job(name, {"numeric": ["price", "weekday"]})
    train(make_rows(1).assign(weekday=1))
    rows = make_rows(2).assign(weekday=1)
    leak = np.where(rows.click, 1.1, rows.price.clip(1.5))
    shuffled = rows.click.sample(frac=1, random_state=0).to_numpy()
    for broken, reason in [
        (rows.assign(price=rows.price / 100), "column `price` has a mean of"),
        (rows.assign(price=0), "column `price` is missing or 0"),
        (rows.assign(item=None), "column `item` is missing or 0"),
    ]:
        assert reason in train(broken, status=NOT_PROMOTED)
    many = pd.concat([rows.assign(price=leak)] * 2 + [make_rows(3, 100)])
    assert "reveals the label" in train(many, "--day=x", status=NOT_PROMOTED)
    assert "no effect" in day("--day=x", "--accept=y", status=NOT_PROMOTED)
    assert "chance" in train(rows.assign(click=shuffled), status=NOT_PROMOTED)
    sentinels = rows.price.where(rows.index % 10 > 0, -999)
    train(rows.assign(price=sentinels, weekday=0))
    assert production(name).day_count == 2


def test_the_rules_of_a_job_file_stay_with_its_versions(local, name):
    reference = make_rows(0)
    reference.to_csv("reference.csv", index=False)
    gate = {"reference": "reference.csv"}
    write_job(name, gate=gate | {"min_auc": 0.99})
    assert "min_auc is 0.99" in train(1, status=NOT_PROMOTED)
    assert "min_auc" in cli_error(local, "model", "promote", name, 1)
    write_job(name, gate=gate | {"max_calibration_error": 0.2, "max_loss": 1})
    train(1)
    assert "never be trained" in train(0, status=1)

    write_job(name, gate=gate | {"promote": False})
    train(2, "--json=result.json")
    result = json.loads(Path("result.json").read_text())
    assert (result["version"], result["promoted"]) == (3, False)
    assert production(name).number == 2
    labels, old, new = reference.click, score(name, 2), score(name, 3)
    for figure, expected in {
        "reference_loss": metrics.log_loss(labels, new),
        "reference_alias_loss": metrics.log_loss(labels, old),
        "reference_auc": metrics.roc_auc_score(labels, new),
        "reference_mean_score": new.mean(),
    }.items():
        assert result[figure] == pytest.approx(expected, abs=1e-5)
    cli(local, "model", "promote", name, 3)

    # The model learns this day well, but the day is unlike the reference.
    rows = make_rows(3, 20_000)
    log = train(rows.assign(item=rows.item + 1), status=NOT_PROMOTED)
    assert "on the same rows" in log


def test_a_new_generation_must_beat_production(local, name):
    write_job(name)
    train(1, "--day=a")
    make_rows(2, 20_000).to_csv("today.csv", index=False)
    worse = {"categorical": []}
    write_job(name, worse)
    assert "`release.generation: 2`" in day(status=1)
    write_job(name, worse, generation=2)
    assert "on the same rows" in day(status=NOT_PROMOTED)

    better = {"categorical": ["item", "shop"]}
    write_job(name, better, {"kind": "deepfm"}, generation=2)
    day("--day=b")
    figures = production(name).metrics
    own = pytest.approx(figures["held_out_log_loss"], abs=1e-6)
    assert figures["reference_alias_loss"] > figures["reference_loss"] == own
    train(3, "--day=c")
    assert production(name).days == ["b", "c"]
    # The new model's first files may have included day a.
    assert "earlier generation" in train(6, "--day=a", status=NOT_PROMOTED)
    assert "earlier generation" in train(1, status=NOT_PROMOTED)
    train(1, "--day=a", "--accept=a")
    assert "joined job" not in day("--day=a")
    assert production(name).days == ["b", "c", "a"]
    new_job = Path("job.yaml").read_text()
    write_job(name)
    assert "has generation 2" in train(4, status=NOT_PROMOTED)

    cli(local, "model", "rollback", name, "--to=1")
    train(4, "--day=d")
    assert production(name).days == ["a", "d"]
    Path("job.yaml").write_text(new_job)
    assert "moved back from generation 2" in train(5, status=NOT_PROMOTED)


def test_a_new_generation_trains_no_day_twice_after_retention(local, name):
    Path("all").mkdir()
    for seed in 1, 2, 3:
        make_rows(seed).to_csv(f"all/{seed}.csv", index=False)
    write_job(name)
    train(1, "--day=a")
    write_job(name, {"file": "all"}, generation=2)
    assert "version 1 and the day a" in day("--day=all")
    write_job(name, generation=2)
    train(4, "--day=d")
    assert cli(local, "model", "prune", name, "--keep=1")["deleted"] == [1]
    assert "earlier generation" in train(5, "--day=a", status=NOT_PROMOTED)
    # Only the first run's files have this day.
    assert "all files of day c" in train(3, "--day=c", status=NOT_PROMOTED)
    train(3, "--day=c", "--accept=c")
    assert production(name).days == ["all", "d", "c"]


def test_the_json_file_never_has_another_days_result(name):
    def result(rows: pd.DataFrame | int, status: int = 0) -> Any:
        train(rows, "--json=result.json", status=status)
        file = Path("result.json")
        return json.loads(file.read_text()) if file.exists() else None

    write_job(name)
    assert result(1)["promoted"]
    refused = result(make_rows(2).assign(price=0), NOT_PROMOTED)
    assert (refused["version"], refused["promoted"]) == (2, False)
    assert "`price`" in refused["refusal"]
    assert result(make_rows(2).assign(price="x"), status=1) is None
    assert "held_out_auc" in result(2)
    assert "held_out_auc" not in result(1)
    Path("job.yaml").write_text("{")
    assert result(3, status=78) is None


def test_a_version_of_an_unfinished_job_needs_consent(local, name, faults):
    write_job(name)
    train(1)
    make_rows(2).to_csv("today.csv", index=False)
    with worker() as process:
        with faults.hold("worker.push.before", allowed=2) as hold:
            hold.wait()
            process.terminate()
        release_test.finish(process, status=1)
    for number in 2, 3:
        cli(local, "model", "publish", name)
        refusal = cli_error(local, "model", "promote", name, number)
        assert "before its run had finished" in refusal
        cli(local, "model", "resume", name, number, "--yes")
    cli(local, "model", "publish", name, "--continuous")
    cli(local, "model", "promote", name, 4)


def test_a_day_that_is_worse_than_a_constant_can_be_accepted(name):
    write_job(name)
    train(make_rows(1, 40_000))
    rows = make_rows(2, 4000)
    rows["click"] = 1 - rows.click
    assert "--accept b" in train(rows, "--day=b", status=1)
    assert "worse than a constant" in day("--day=b", "--accept=b")
    assert production(name).days[-1] == "b"
