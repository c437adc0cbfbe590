"""Published versions give the scores of --predict, in files and over HTTP."""

import contextlib
import functools
import gzip
import json
import select
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from compat.archives import unpack
from serving.scored_models import (
    COLUMNS,
    DEEPFM,
    EXAMPLES,
    draw_columns,
    predict,
    write_csv,
    write_job,
)
from support import processes
from support.scoring import ScoringGroup, call, printed, tensor, text_request
from support.serving import page, release, repeating
from support.waiting import TIMEOUT, wait_until
from support.worker_runs import needs_parquet, run, started, write_part

import paramo
from paramo.local import binary

REQUEST = text_request(EXAMPLES)


class Model:
    def __init__(
        self, cluster: Any, address: str, name: str, folder: Path
    ) -> None:
        self.cluster, self.name, self.folder = cluster, name, folder
        self.address = f"--address={address}"
        self.store = folder / "store"
        self.file = write_csv(folder / "examples.csv", EXAMPLES)
        self.versions = paramo.Versions(name, self.store)

    def release(self, data: Any = COLUMNS, **keys: Any) -> list[str]:
        """Trains and promotes a version, and returns the cluster's scores."""
        run(write_job(self.folder, self.name, data, **keys), self.address)
        release(self.cluster, self.name, self.store)
        return predict(self.file, self.name, self.address)

    def predict(self, *flags: str) -> list[str]:
        return predict(self.file, self.name, f"--store={self.store}", *flags)

    def serve(self, **options: Any) -> Any:
        return ScoringGroup(self.name, self.store, **options)


@pytest.fixture
def model(cluster: Any, address: str, name: str, tmp_path: Path) -> Model:
    return Model(cluster, address, name, tmp_path)


@pytest.mark.parametrize(
    "keys",
    [
        {
            "model": DEEPFM | {"l2": 1},
            # With a bound on the norm, the model has two tables.
            "optimizer": {
                "rule": "adagrad",
                "lr": 0.1,
                "clipping": {"norm": 9},
            },
            "tables": {"admit_after": 11},
        },
        {"tables": {"admit_after": 11}},  # one row for each key
        {"model": {"kind": "logistic", "task": "regression"}},
        {"strategy": "hybrid", "tables": {"storage": "bf16"}},
        # Many trained keys then have the weight zero.
        {"optimizer": {"rule": "ftrl", "lr": 0.5, "l1": 0.02}},
    ],
)
def test_every_way_to_score_gives_the_same_digits(
    model: Model, keys: Any
) -> None:
    wanted = model.release(**keys)
    assert len(set(wanted)) > 1
    assert model.predict() == wanted
    with model.serve(shards=2) as group:
        assert printed(group.infer(REQUEST)) == wanted
        # The process divides this request into two batches.
        many = {name: cells * 1600 for name, cells in EXAMPLES.items()}
        assert printed(group.infer(text_request(many))) == wanted * 1600


def test_int8_rows_leave_the_schema_intact(model: Model) -> None:
    wanted = [float(x) for x in model.release()]
    with model.serve(flags=["--row-format=int8"]) as group:
        got = [float(x) for x in printed(group.infer(REQUEST))]
    assert got != wanted and got == pytest.approx(wanted, abs=0.01)


def test_a_model_keeps_the_order_of_its_dates(model: Model) -> None:
    columns = draw_columns()
    columns["day"] = [f"{1 + x % 12}.{1 + x // 4}.24" for x in columns["user"]]
    file = write_csv(model.folder / "train.csv", columns)
    days = {"day": ["02/03/2024", "2024-03-02", "2024-02-03"]}
    model.file = write_csv(model.folder / "examples.csv", days)
    data = {"format": "csv", "file": str(file), "label": "y", "numeric": "day"}
    data |= {"scaling": "standard", "dates": {"day": "day_first"}}
    wanted = model.release(data)
    assert wanted[0] == wanted[1] != wanted[2]
    assert model.predict() == wanted
    with model.serve() as group:
        assert printed(group.infer(text_request(days))) == wanted


@needs_parquet
def test_a_parquet_model_tells_na_from_null(model: Model) -> None:
    file = model.folder / "train.parquet"
    write_part(str(file), draw_columns())
    model.file = model.folder / "examples.parquet"
    cities, prices = ["NA", None, "NA"], [0.25, 0.25, float("nan")]
    write_part(str(model.file), {"city": cities, "price": prices})
    data = {"format": "parquet", "file": str(file), "label": "y"}
    wanted = model.release(data | {"categorical": ["city", "price"]})
    assert len(set(wanted)) == 3
    inputs = [
        tensor("city", "BYTES", cities),
        tensor("price", "FP32", [0.25, 0.25, None]),
    ]
    with model.serve() as group:
        assert printed(group.infer({"inputs": inputs})) == wanted


def test_a_libsvm_model_takes_lines(model: Model) -> None:
    file = model.folder / "train.svm"
    file.write_text("".join(f"{i % 2} {i % 6}:1 9:0.5\n" for i in range(400)))
    lines = ["9:0.5 1:1", "0 2:1 77:3"]
    model.file.write_text("\n".join(lines))
    wanted = model.release({"format": "libsvm", "file": str(file)})
    with model.serve() as group:
        assert printed(group.infer(text_request({"features": lines}))) == wanted
        assert group.infer(text_request({"features": ["1:x"]}))[0] == 400


def test_a_model_may_allow_absent_columns(model: Model) -> None:
    some = {"user": EXAMPLES["user"], "tags": EXAMPLES["tags"]}
    write_csv(model.file, some)
    wanted = model.release(COLUMNS | {"absent_columns": "missing"})
    with model.serve() as group:
        assert printed(group.infer(text_request(some))) == wanted
        assert group.infer(text_request({"other": ["1"]}))[0] == 400


# The first commit still wrote models and versions as release 0.7.0 did.
@pytest.mark.parametrize(
    "commit", ["f0704472", "5ddf7912", "57b2a58d", "1a8d40d2", "52d45c07"]
)
def test_a_released_version_keeps_its_scores(
    commit: str, tmp_path: Path
) -> None:
    store = unpack(commit, "scores", tmp_path) / "store"
    wanted = (tmp_path / "scores.txt").read_text().split()
    source = f"--store={store}", "--model-version=latest"
    assert predict(tmp_path / "examples.csv", "old", *source) == wanted
    with ScoringGroup("old", store, version=1) as group:
        assert printed(group.infer(REQUEST)) == wanted


def test_switches_between_schemas_fail_no_request(model: Model) -> None:
    wanted = {"1": model.release()}
    model.cluster.models.delete(model.name)
    other = {"numeric": ["user"], "categorical": ["price"], "scaling": "log"}
    wanted["2"] = model.release(other, model=DEEPFM | {"dim": 3})
    assert model.predict("--model-version=1") == wanted["1"] != wanted["2"]
    seen = set()

    def check(link: Any) -> None:
        answer = call(link, f"{group.path}/infer", REQUEST)
        assert printed(answer) == wanted[answer[1]["model_version"]]
        seen.add(answer[1]["model_version"])

    flags = ["--max-connection-age=100ms", "--poll-interval=10ms"]
    with (
        model.serve(shards=2, flags=flags) as group,
        contextlib.closing(group.connect(0)) as a,
        contextlib.closing(group.connect(1)) as b,
        repeating(*(functools.partial(check, x) for x in (a, b))) as progress,
    ):
        progress()
        model.versions.rollback()
        group.wait_for(1)
        progress()
        model.versions.promote(2)
        group.wait_for(2)
        pinned = group.call(f"{group.path}/versions/1/infer", REQUEST)
        assert printed(pinned) == wanted["1"]
    assert seen == {"1", "2"}


def test_only_a_version_that_can_be_scored_is_served(model: Model) -> None:
    with contextlib.closing(model.serve().start(wait=False)) as group:

        def readiness() -> Any:
            with contextlib.suppress(ConnectionRefusedError):
                return group.call("/v2/health/ready")[0]

        assert wait_until(readiness) == group.infer(REQUEST)[0] == 503
        assert group.call("/v2/health/live") == (200, {"live": True})
        wanted = model.release()
        group.wait_for(1)
        model.cluster.table(f"{model.name}.schema").delete([0])
        release(model.cluster, model.name, model.store)
        probes = group.metrics_addresses[0]
        wait_until(lambda: "no schema" in page(probes, "/healthz")[1])
        assert printed(group.infer(REQUEST)) == wanted and readiness() == 200
    flags = (
        f"--predict={model.file}",
        f"--model={model.name}",
        f"--store={model.store}",
    )
    assert "no schema" in run(*flags, status=1)[1]
    assert (
        "canary"
        in run(*flags, "--model-version=canary", "--check-config", status=78)[1]
    )


@pytest.mark.parametrize("strategy", ["ps", "hybrid"])
def test_json_and_the_version_have_the_final_figures(
    model: Model, strategy: str
) -> None:
    keys = {"workers": 2, "strategy": strategy, "model": DEEPFM | {"l2": 1}}
    flags = (
        write_job(model.folder, model.name, **keys),
        model.address,
        "--json=-",
    )
    with started(*flags) as other:
        outputs = run(*flags), processes.finish(other, 0)
    first, second = (json.loads(out) for out, _ in outputs)
    assert first == second and not first["stopped"] and first["epochs"] == 1
    logs = "".join(log for _, log in outputs)
    publish = functools.partial(
        model.cluster.models.publish, model.name, model.store
    )
    metrics = dict(publish(metrics={"mean_label": 7}).metrics)
    assert metrics.pop("mean_label") == 7
    for name in "train_examples", "train_mean_label":
        assert metrics.pop(name) == first[name]
    assert set(metrics) == {"held_out_auc", "held_out_log_loss", "mean_score"}
    for name, value in metrics.items():
        assert first[name] == value and f"{name} {value:.4f}" in logs

    # The figures do not describe the weights of a later job.
    keys |= {"workers": 1, "epochs": 10_000}
    with started(
        write_job(model.folder, model.name, **keys), model.address
    ) as worker:
        assert any("after epoch" in line for line in worker.stderr)
        assert not publish().metrics


@pytest.fixture(scope="module")
def piped(cluster: Any, address: str, tmp_path_factory: Any) -> Any:
    model = Model(cluster, address, "piped", tmp_path_factory.mktemp("piped"))
    return model, model.release()


@contextlib.contextmanager
def predicting(model: Model) -> Iterator[Any]:
    command = [
        binary("paramo-worker"),
        "--predict=/dev/stdin",
        "--model=piped",
        f"--store={model.store}",
    ]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with processes.started(command, bufsize=0, **pipes) as worker:
        yield worker


def test_each_row_of_an_open_pipe_gets_its_score(piped: Any) -> None:
    model, wanted = piped
    # The parts end within a row, and then within a quoted value.
    parts = [
        "price,user,city,tags,note\n1.5,3,Zürich,a|b,\n,4.",
        '0,NA,,\n7,999,Oslo,c|new,"two\n',
        'lines"\n',
    ]
    with predicting(model) as worker:
        for part, score in zip(parts, wanted, strict=False):
            worker.stdin.write(part.encode())
            assert select.select([worker.stdout], [], [], TIMEOUT)[0]
            assert worker.stdout.readline().decode().strip() == score
        assert worker.communicate()[0] == b"" and worker.returncode == 0


def test_a_pipe_scores_the_rows_before_a_bad_one(piped: Any) -> None:
    model, wanted = piped
    rows = "price,user,city,tags\n1.5,3,Zürich,a|b\nforty,3,Oslo,a\n"
    with predicting(model) as worker:
        out, _ = worker.communicate(rows.encode())
    assert out.decode().split() == wanted[:1] and worker.returncode == 1


@pytest.mark.parametrize("encode", [bytes, gzip.compress])
def test_a_long_pipe_gets_all_scores_in_order(piped: Any, encode: Any) -> None:
    model, wanted = piped
    header, rows = model.file.read_bytes().split(b"\n", 1)
    with predicting(model) as worker:
        out, _ = worker.communicate(encode(header + b"\n" + rows * 8000))
    assert out.decode().split() == wanted * 8000
