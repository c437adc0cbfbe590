"""The data directories in RELEASE-worker.tar.xz.

- The model `uses` has l2, and has trained one day. SIGTERM stopped the job of
  the second day, `uses.yaml`, so its lists of uses exist. `uses.npz` is the
  model that the release got by continuing that job.
- The model `dates` has `data.dates`. `dates.npz` and the version in `store`
  have the same model, and `scores.txt` has its scores of `dates.csv`.
- The only run of the model `broken` has failed.

Committed archives depend on everything defined here.
"""

import contextlib
import json
import os
import random
import re
import tempfile
from pathlib import Path
from unittest import mock

import numpy as np
from archives import remove_scratch_files
from support import worker_runs
from support.storage_cluster import StorageCluster, copy_sparse
from support.waiting import TIMEOUT

import paramo
from paramo.internal import Membership

ROWS, BATCH = 1200, 12
FAILURE = "KeyError: 'price'"


def cluster_in(directory):
    return StorageCluster(
        directory, shards=1, flags=["--log-buffer-bytes=64MiB"]
    )


def write_clicks(file, seed):
    draw = random.Random(seed)
    users = draw.choices(range(200), k=ROWS)
    rows = (f"{int(draw.random() < x / 200)},{x}.0\n" for x in users)
    Path(file).write_text("y,user\n" + "".join(rows))


def write_job(name, file, columns=None, **keys):
    """Writes NAME.yaml, with one key on each line."""
    data = {"format": "csv", "file": file, "label": "y"}
    data["test_file"] = worker_runs.write_test_rows(file)
    data |= {"global_batch": BATCH} | (columns or {"categorical": ["user"]})
    job = {"version": 3, "job": name, "epochs": 1, "workers": 1, "data": data}
    job |= {"model": {"kind": "logistic"}}
    job |= {"optimizer": {"rule": "adagrad", "lr": 0.3}} | keys
    lines = (f"{key}: {json.dumps(value)}\n" for key, value in job.items())
    Path(f"{name}.yaml").write_text("".join(lines))


def separate_test_file(name):
    """The upgrade step of a job file whose test file is its training file."""
    job = Path(f"{name}.yaml")
    file = re.search('"file": "(.*?)"', job.read_text())[1]
    test = f'"test_file": "{worker_runs.write_test_rows(file)}"'
    job.write_text(re.sub('"test_file": ".*?"', test, job.read_text()))


def train(nodes, name, *flags):
    """Returns the worker's log."""
    job = f"--job={name}.yaml", f"--address={nodes.address}"
    return worker_runs.run(*job, *flags)[1]


def train_half(nodes, name):
    """Stops the worker in the middle of its first epoch."""
    job = f"--job={name}.yaml", f"--address={nodes.address}"
    steps = ROWS // BATCH // 2
    with (
        mock.patch.dict(os.environ, nodes.faults.environment),
        nodes.faults.hold("worker.push.before", allowed=steps) as hold,
        worker_runs.started(*job) as worker,
    ):
        hold.wait()
        worker.terminate()
        hold.release()
        worker_runs.finish(worker, 1)


def score_dates(*source):
    flags = "--predict=dates.csv", "--id=none", *source
    return worker_runs.run(*flags)[0].split()


def assert_same_weights(file, wanted_file):
    found, wanted = np.load(file), np.load(wanted_file)
    assert wanted["weight_values"].any()
    np.testing.assert_equal(found["weight_keys"], wanted["weight_keys"])
    for name in "weight_values", "weight_slots":
        np.testing.assert_allclose(found[name], wanted[name], atol=1e-5)


@contextlib.contextmanager
def continuing_a_copy(directory):
    """Starts a copy of the stopped cluster, in the working directory."""
    with tempfile.TemporaryDirectory() as copy:
        copy_sparse(directory, copy)
        with contextlib.chdir(copy), cluster_in(copy) as nodes:
            nodes.start()
            yield nodes


def write(directory):
    with contextlib.chdir(directory), cluster_in(directory) as nodes:
        nodes.start()
        for day, run in enumerate([train, train_half]):
            write_clicks("uses.csv", day)
            write_job("uses", "uses.csv", model={"kind": "logistic", "l2": 1})
            run(nodes, "uses")
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            _write_dates(nodes, client)
            _fail_a_run(client)
        nodes.stop()
    remove_scratch_files(directory)
    with continuing_a_copy(directory) as nodes:
        train(nodes, "uses", f"--save-weights={directory}/uses.npz")


def _write_dates(nodes, client):
    """Each date has another reading with the month first."""
    days = [(day, month) for day in range(1, 13) for month in range(1, 13)]
    rows = (f"{int(month > 6)},{day}/{month}/2024\n" for day, month in days)
    Path("dates.csv").write_text("y,day\n" + "".join(rows))
    columns = {"numeric": ["day"], "dates": {"day": "day_first"}}
    write_job("dates", "dates.csv", columns | {"scaling": "standard"})
    train(nodes, "dates", "--save-weights=dates.npz")
    client.models.publish("dates", "store")
    scores = score_dates("--model=dates", f"--address={nodes.address}")
    Path("scores.txt").write_text("\n".join(scores))


def _fail_a_run(client):
    with (
        contextlib.suppress(KeyError),
        client.job("broken-job", sync=paramo.Async(), lease=TIMEOUT) as job,
    ):
        Membership(job).name_run("broken", "monday")
        job.report(loss=1, examples=10)
        raise KeyError("price")
