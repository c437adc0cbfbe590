"""Inputs that all examples share, and the metrics of each column."""

import json
import random
import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from compat.archives import unpack
from serving.scored_models import (
    COLUMNS,
    DEEPFM,
    EXAMPLES,
    SEED,
    draw_columns,
    write_csv,
    write_job,
)
from support import processes
from support.scoring import ScoringGroup, printed, tensor, text_request
from support.serving import page, release
from support.worker_runs import run, started

NOW = 1_700_000_000


def train(
    cluster: Any, address: str, name: str, folder: Path, data: Any, **keys: Any
) -> Path:
    """Trains and promotes a version, and returns the store."""
    run(write_job(folder, name, data, **keys), f"--address={address}")
    release(cluster, name, folder / "store")
    return folder / "store"


def csv_data(folder: Path, columns: Any, **data: Any) -> Any:
    file = write_csv(folder / "own.csv", columns)
    return {"format": "csv", "file": str(file), "label": "y"} | data


def scores(group: Any, columns: dict[str, list[str]]) -> Any:
    return np.array(printed(group.infer(text_request(columns))), float)


def count_keys(group: Any) -> tuple[int, ...]:
    """Returns the keys that were looked up, and the unknown ones."""
    text = page(group.metrics_addresses[0], "/metrics")[1]
    found = re.findall(r"\nparamo_serve_(?:unknown_)?keys_total (\d+)", text)
    return tuple(map(int, found))


@pytest.mark.parametrize(
    "model", [DEEPFM, {"kind": "logistic", "task": "regression"}]
)
def test_any_shared_inputs_score_as_if_they_were_repeated(
    cluster: Any, address: str, name: str, tmp_path: Path, model: Any
) -> None:
    store = train(cluster, address, name, tmp_path, COLUMNS, model=model)
    with ScoringGroup(name, store, shards=2) as group:
        for subset in range(1, 2 ** len(EXAMPLES) - 1):
            shared = [x for i, x in enumerate(EXAMPLES) if subset >> i & 1]
            for row in range(5):
                once = {x: [EXAMPLES[x][row]] for x in shared}
                repeated = {x: once[x] * 5 for x in shared}
                assert scores(group, EXAMPLES | once) == pytest.approx(
                    scores(group, EXAMPLES | repeated), abs=1e-6
                )
        one = {x: EXAMPLES[x][:1] for x in EXAMPLES}
        assert len(scores(group, one | {"user": []})) == 0


def test_outliers_and_long_lists_score_as_in_a_file(
    cluster: Any, address: str, name: str, tmp_path: Path
) -> None:
    columns = {
        "y": [i % 2 for i in range(300)],
        "price": [-999 if i % 10 == 0 else i % 7 for i in range(300)],
        "tags": ["|".join(map(str, range(i % 30 + 1))) for i in range(300)],
    }
    data = csv_data(tmp_path, columns, numeric="price", multi_valued="tags")
    keys = {"model": DEEPFM, "optimizer": {"rule": "adagrad", "lr": 0.01}}
    store = train(cluster, address, name, tmp_path, data, **keys)
    long = columns["tags"][20]
    new = {"price": ["-999", "3", "1e9"], "tags": [long] * 3}
    file = write_csv(tmp_path / "new.csv", new)
    out, _ = run(f"--predict={file}", f"--model={name}", f"--store={store}")
    wanted = pytest.approx(np.array(out.split(), float), abs=1e-6)
    with ScoringGroup(name, store) as group:
        assert scores(group, new) == wanted
        assert scores(group, new | {"tags": [long]}) == wanted


def test_a_long_history_is_looked_up_once(
    cluster: Any, address: str, name: str, tmp_path: Path
) -> None:
    print("seed", SEED)
    draw = random.Random(SEED)
    items = [str(item) for item in range(500)]
    columns = {
        "y": draw.choices([0, 1], k=1000),
        "item": items * 2,
        "history": ["|".join(draw.sample(items, 20)) for _ in range(1000)],
    }
    data = csv_data(
        tmp_path, columns, categorical="item", multi_valued="history"
    )
    optimizer = {"rule": "adagrad", "lr": 0.01}
    store = train(cluster, address, name, tmp_path, data, optimizer=optimizer)
    history = [*draw.sample(items, 299), "new"]
    inputs = [tensor("history", "BYTES", [history], shape=[1, 300])]
    with ScoringGroup(name, store) as group:
        # The process divides this request into two batches.
        many = items * 16
        answer = group.infer(
            {"inputs": [*inputs, tensor("item", "BYTES", many)]}
        )
        assert count_keys(group)[0] <= 300 + 2 * len(items)
        assert group.columns()["history"] == {"values": 300, "unseen": 1}
        repeated = {"item": items[:400], "history": ["|".join(history)] * 400}
        wanted = scores(group, repeated)
    assert wanted.std() > 1e-3
    got = np.array(printed(answer), float).reshape(16, -1)[:, :400]
    assert abs(got - wanted).max() < 1e-5


def test_metrics_count_the_values_of_each_column(
    cluster: Any, address: str, name: str, tmp_path: Path
) -> None:
    store = train(cluster, address, name, tmp_path, COLUMNS)
    # The prices of training span 0 to 19.75.
    request = EXAMPLES | {"price": ["39", "", "40", "-20", "NaT"]}
    request |= {"city": ["Oslo", "NaT", "", "Lima", "Lima"], "other": ["1"] * 5}
    with ScoringGroup(name, store, shards=2) as group:
        scores(group, request)
        assert group.infer(text_request(request | {"price": ["x"]}))[0] == 400
        assert group.columns() == {
            "price": {"values": 5, "missing": 2, "far": 2},
            # Training had no missing user, so that key has no row either.
            "user": {"values": 5, "missing": 1, "unseen": 2},
            "city": {"values": 5, "missing": 2, "unseen": 2},
            "tags": {"values": 7, "missing": 2, "unseen": 1},
        }
        # Each distinct key counts once. Asking for NaT does not count.
        assert count_keys(group) == (1 + 5 + 3 + 4, 2 + 1 + 1)


@pytest.mark.parametrize("scaling", ["none", "log", "standard"])
def test_milliseconds_for_seconds_show_under_every_scaling(
    cluster: Any, address: str, name: str, tmp_path: Path, scaling: str
) -> None:
    for day in 0, 10:  # the range covers all runs
        times = [NOW + 86_400 * day + 60 * row for row in range(400)]
        columns = {"y": [0, 1] * 200, "time": times}
        data = csv_data(tmp_path, columns, numeric="time", scaling=scaling)
        # Unscaled times diverge at any usual rate.
        optimizer = {"rule": "sgd", "lr": 1e-20}
        keys = {"model": {"kind": "logistic"}, "optimizer": optimizer}
        store = train(cluster, address, name, tmp_path, data, **keys)
    with ScoringGroup(name, store) as group:
        scores(group, {"time": [str(NOW), str(NOW + 86_400 * 12)]})
        assert group.columns() == {"time": {"values": 2}}
        scores(group, {"time": [str(NOW * 1000)]})
        assert group.columns() == {"time": {"values": 3, "far": 1}}
    file = write_csv(tmp_path / "asked.csv", {"time": [NOW * 1000]})
    log = run(f"--predict={file}", f"--model={name}", f"--store={store}")[1]
    assert re.search("1 of the 1 values in column `time`.*their unit", log)


def test_workers_with_shares_record_the_range_of_all_training_data(
    address: str, name: str, tmp_path: Path
) -> None:
    columns = draw_columns()
    for part, price in ("a", -7), ("b", 90), ("test", 1000):
        columns["price"][0] = price
        write_csv(tmp_path / f"{part}.csv", columns)
    data = {"format": "csv", "label": "y", "numeric": "price"}
    data |= {"file": f"{tmp_path}/?.csv", "test_file": f"{tmp_path}/test.csv"}
    job = write_job(tmp_path, name, data | {"partition": "blocks"}, workers=2)
    saved = [tmp_path / f"{worker}.npz" for worker in ("a", "b", "reference")]
    flags = job, f"--address={address}"
    with started(*flags, f"--save-weights={saved[0]}") as other:
        assert "reads all" not in run(*flags, f"--save-weights={saved[1]}")[1]
        processes.finish(other, 0)
    run(job, "--reference", f"--save-weights={saved[2]}")
    schemas = [np.load(file)["schema"] for file in saved if file.exists()]
    assert len(schemas) >= 2
    for schema in schemas:
        ((_, _, *limits),) = json.loads(schema.tobytes())["profiles"]
        assert limits == [-7, 90]


def test_a_released_version_judges_numbers_by_their_deviation(
    tmp_path: Path,
) -> None:
    store = unpack("5ddf7912", "scores", tmp_path) / "store"
    with ScoringGroup("old", store, version=1) as group:
        scores(group, EXAMPLES | {"price": ["1", "20", "2000", "", "7"]})
        assert group.columns()["price"] == {"values": 5, "missing": 1, "far": 1}


def test_libsvm_has_one_range(
    cluster: Any, address: str, name: str, tmp_path: Path
) -> None:
    file = tmp_path / "train.svm"
    file.write_text("".join(f"{i % 2} {i % 6}:1 9:0.5\n" for i in range(400)))
    data = {"format": "libsvm", "file": str(file)}
    store = train(cluster, address, name, tmp_path, data)
    with ScoringGroup(name, store) as group:
        scores(group, {"features": ["1:1 9:500 77:1", ""]})
        wanted = {"values": 4, "missing": 1, "unseen": 1, "far": 1}
        assert group.columns() == {"features": wanted}


def test_labels_are_bounded_and_escaped(
    cluster: Any, address: str, name: str, tmp_path: Path
) -> None:
    names = ['a"}\\', "b" * 1000, *(f"c{i}" for i in range(508))]
    columns = {"y": [0, 1] * 20} | {x: [1, 2] * 20 for x in names}
    data = csv_data(tmp_path, columns, numeric=names)
    model = {"kind": "logistic"}
    store = train(cluster, address, name, tmp_path, data, model=model)
    with ScoringGroup(name, store) as group:
        scores(group, {x: ["9"] for x in names})
        counts = group.columns()
    assert counts.pop("(other)") == {"values": 10, "far": 10}
    assert len(counts) == 500 and max(map(len, counts)) < 110
    assert any(label.startswith('a"}\\') for label in counts)
