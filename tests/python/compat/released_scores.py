"""Writes a published deepfm model, and the scores that its release gave."""

from pathlib import Path

from serving.scored_models import EXAMPLES, predict, write_csv, write_job
from support.worker_runs import run

import paramo


def write(directory: Path) -> None:
    model = {"kind": "deepfm", "dim": 4, "hidden": [4], "l2": 1}
    file = write_csv(directory / "examples.csv", EXAMPLES)
    with (
        paramo.LocalCluster(servers=1, shards=2) as local,
        paramo.connect(local.address) as cluster,
    ):
        address = f"--address={local.address}"
        run(write_job(directory, "old", model=model), address)
        cluster.models.publish("old", directory / "store")
        scores = predict(file, "old", address)
    (directory / "scores.txt").write_text("\n".join(scores))
    (directory / "train.csv").unlink()
    (directory / "job.yaml").unlink()
