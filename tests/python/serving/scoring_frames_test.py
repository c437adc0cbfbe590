"""A DataFrame that trained a model gets the scores of --predict, or a 400."""

import contextlib
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from serving.frame_clients import CLIENTS, RefusedError
from serving.frame_columns import COLUMNS, draw_frame, roles_of
from serving.scored_models import predict, write_job
from support.scoring import ScoringGroup, printed, tensor
from support.serving import release
from support.worker_runs import needs_parquet, run

pytestmark = needs_parquet
SEEDS = [1, *(pytest.param(x, marks=pytest.mark.soak) for x in range(2, 9))]
NULL_WARNING = r"column `(\w+)` has both missing values .* empty strings"


class Trainer:
    def __init__(
        self, cluster: Any, address: str, name: str, folder: Path
    ) -> None:
        self.cluster, self.name, self.folder = cluster, name, folder
        self.address = f"--address={address}"
        self.file = folder / "train"

    def train(self, frame: pd.DataFrame, file_format: str, **data: Any) -> str:
        """Returns the log."""
        getattr(frame, f"to_{file_format}")(self.file, index=False)
        data |= {"format": file_format, "file": str(self.file), "label": "y"}
        # A low rate keeps the scores away from 0 and 1, where errors vanish.
        optimizer = {"rule": "adagrad", "lr": 0.02}
        keys = {"model": {"kind": "logistic"}, "optimizer": optimizer}
        job = write_job(self.folder, self.name, data, **keys)
        return run(job, self.address)[1]

    def predict(self) -> list[str]:
        return predict(self.file, self.name, self.address)

    @contextlib.contextmanager
    def serve(self, **options: Any) -> Iterator[Any]:
        release(self.cluster, self.name, self.folder / "store")
        with ScoringGroup(self.name, self.folder / "store", **options) as group:
            yield group


@pytest.fixture
def trainer(cluster: Any, address: str, name: str, tmp_path: Path) -> Trainer:
    return Trainer(cluster, address, name, tmp_path)


def apply_remedy(cells: pd.Series, file_format: str) -> pd.Series:
    """Fails for a column that the server has no reason to refuse."""
    column = COLUMNS[cells.name[2:]]
    if file_format == "csv" and column.pack is not None:
        return cells.map(str)  # the text of the training file
    assert column.remedy is not None, cells.name
    texts = ["" if pd.isna(x) is True else column.remedy(x) for x in cells]
    return pd.Series(texts, dtype=object)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("file_format", ["csv", "parquet"])
def test_each_client_gets_the_scores_of_predict_or_a_remedy(
    trainer: Trainer, file_format: str, seed: int
) -> None:
    frame = draw_frame(seed, file_format)
    roles = roles_of(frame)
    trainer.train(frame, file_format, scaling="standard", **roles)
    wanted = np.array(trainer.predict(), float)
    assert 0.01 < wanted.min() < wanted.max() < 0.99
    with trainer.serve(shards=2) as group:
        for client, send in CLIENTS.items():
            sent, refused = frame.copy(), []
            while True:
                try:
                    got = send(group, sent)
                    break
                except RefusedError as error:
                    (name,) = re.findall(r"column `(\w+)`.*; send", str(error))
                    assert name not in refused, error
                    refused.append(name)
                    sent[name] = apply_remedy(frame[name], file_format)
            print(client, "was refused for", refused)
            unseen = [x for x, n in group.columns().items() if "unseen" in n]
            assert got == pytest.approx(wanted, abs=1e-8), f"see {unseen}"


def test_a_category_named_none_keeps_its_row_and_training_warns(
    trainer: Trainer,
) -> None:
    cells = {"y": [0, 1, 1], "plan": ["None", "paid", "free"]}
    cells |= {"city": ["Oslo", None, "NA"], "tags": [["nan"], [], ["a"]]}
    frame = pd.concat([pd.DataFrame(cells)] * 40, ignore_index=True)
    roles = {"categorical": ["plan", "city"], "multi_valued": "tags"}
    log = trainer.train(frame, "parquet", **roles)
    assert re.findall(NULL_WARNING, log) == ["tags"]

    # The next day has nulls, but not the category.
    later = frame.replace({"plan": {"None": None}})
    log = trainer.train(later, "parquet", **roles)
    assert re.findall(NULL_WARNING, log) == ["plan", "tags"]
    both = pd.concat([frame[:3], later[:3]], ignore_index=True)
    both.to_parquet(trainer.file)
    wanted = np.array(trainer.predict(), float)
    assert wanted[0] != wanted[3]
    with trainer.serve() as group:
        for send in CLIENTS.values():
            got = send(group, both.fillna({"plan": ""}))
            assert got == pytest.approx(wanted, abs=1e-8)


def test_other_spellings_of_cells(trainer: Trainer) -> None:
    cells = {
        "y": [0, 1, 1],
        "x": [1.0, np.nan, 2.0],
        "c": [np.inf, np.nan, -np.inf],
        "version": ["1.1", "NaN Infinity", "1.1"],
        "m": [["1", "é\n\U0001f600"], ["true"], ["0.1"]],
    }
    frame = pd.concat([pd.DataFrame(cells)] * 40, ignore_index=True)
    roles = {"numeric": "x", "categorical": ["c", "version"]}
    trainer.train(frame, "parquet", multi_valued="m", **roles)
    frame.loc[2, "version"] = "1.10"  # unseen, although 1.1 is the same number
    frame[:3].to_parquet(trainer.file)
    wanted = trainer.predict()
    lists = [json.dumps(x) for x in frame.m[:3]]
    inputs = {
        "x": tensor("x", "BYTES", ["1", "NaT", "2"]),
        "c": tensor("c", "FP32", cells["c"]),
        "version": tensor("version", "BYTES", list(frame.version[:3])),
        "m": tensor("m", "BYTES", lists),
    }
    as_json = {"parameters": {"content_type": "pd_json"}}
    with trainer.serve() as group:

        def infer(name: str, datatype: str, data: Any, **more: Any) -> Any:
            changed = inputs | {name: tensor(name, datatype, data, **more)}
            return group.infer({"inputs": list(changed.values())})

        assert printed(infer("x", "FP64", cells["x"])) == wanted
        for texts in (
            [
                r"[np.int64(1), np.str_('\xe9\n\U0001f600')]",
                "[np.True_, None]",
                "[np.float32(0.10000000149)]",
            ],
            [r"[1. b'\xc3\xa9\n\xf0\x9f\x98\x80']", "[ True\n nan]", "0.1"],
        ):
            assert printed(infer("m", "BYTES", texts)) == wanted

        for name, datatype, cell, more, pattern in (
            ("x", "FP32", np.inf, {}, "not a finite 32-bit number; send"),
            ("x", "BYTES", "01/01/2013", {}, "ambiguous.*YYYY-MM-DD"),
            ("c", "FP64", 2.0**60, {}, "rounded; send the column as INT64"),
            ("c", "BYTES", "[1]", as_json, "is a list.*; send the text"),
            ("c", "BYTES", "{}", as_json, "no JSON string.*; send"),
            ("m", "BYTES", "[0 1 ... 8 9]", {}, r"malformed at `\.\.\."),
            ("m", "BYTES", "[0.33333333 1.]", {}, "NumPy may have rounded"),
            ("m", "BYTES", "[[1]]", as_json, "malformed.*; send it as JSON"),
            ("m", "BYTES", r"['\ud800']", {}, "cannot be read"),
            ("m", "BYTES", "['a]", {}, "ends early"),
            ("m", "BYTES", str([1] * 140_000), {}, "more than 131072"),
        ):
            status, response = infer(name, datatype, [cell], **more)
            assert status == 400, cell
            assert re.search(f"column `{name}`.*{pattern}", response["error"])
