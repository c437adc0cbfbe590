"""The data directories in RELEASE-key_rows.tar.xz.

A `deepfm` model with one row for each key has trained one day. `m.npz` and the
version in `store` have the same model, and `scores.txt` has its scores of
`users.csv`. Committed archives depend on everything defined here.
"""

import contextlib

from archives import remove_scratch_files
from data import use_tags_test as use_tags
from support import worker_runs
from support.storage_cluster import StorageCluster
from support.waiting import TIMEOUT

import paramo

MODEL = "daily"
JOB = {
    "version": 3,
    "model": {"kind": "deepfm", "dim": 5, "hidden": [4], "l2": 1},
    "optimizer": {"rule": "adam", "lr": 0.01},
}
USERS = ["fan", "unseen", *(f"u{i}" for i in range(20))]


def cluster_in(directory):
    return StorageCluster(directory, flags=["--log-buffer-bytes=64MiB"])


def train_day(nodes, day, *flags):
    use_tags.write_day(MODEL, day, **JOB)
    worker_runs.run(worker_runs.JOB, f"--address={nodes.address}", *flags)


def score(*source):
    flags = "--predict=users.csv", "--id=none", *source
    return worker_runs.run(*flags)[0].split()


def write(directory):
    rows = "".join(f"{user},1\n" for user in USERS)
    (directory / "users.csv").write_text(f"user,id\n{rows}")
    with contextlib.chdir(directory), cluster_in(directory) as nodes:
        nodes.start()
        train_day(nodes, 0, "--save-weights=m.npz")
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            client.models.publish(MODEL, "store")
        scores = score(f"--model={MODEL}", f"--address={nodes.address}")
        nodes.stop()
    (directory / "scores.txt").write_text("\n".join(scores))
    for name in "day.csv", "job.yaml":
        (directory / name).unlink()
    remove_scratch_files(directory)
