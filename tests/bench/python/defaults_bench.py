"""One pass with a job file's defaults, beside Vowpal Wabbit's defaults.

    deploy/python tests/bench/python/defaults_bench.py [--data NAME ...]

Prints one JSON line for each system, with its figures on the test rows. Vowpal
Wabbit needs `pip install vowpalwabbit`. The data set `clicks` is generated.
"""

import argparse
import json
import tempfile
from pathlib import Path

import numpy as np
import pandas as pd
from quality_data import LOADERS, Split, run_worker
from sklearn.metrics import roc_auc_score


def make_clicks() -> pd.DataFrame:
    """Returns 430,000 impressions, of which 0.8% are clicks."""
    random, rows = np.random.default_rng(1), 430_000
    sizes = {"user": 20_000, "ad": 2000, "site": 300}
    ids = {k: (n ** random.random(rows)).astype(int) for k, n in sizes.items()}
    logits = sum(random.normal(0, 0.6, n)[ids[k]] for k, n in sizes.items())
    chances = 1 / (1 + np.exp(5.3 - logits))
    return pd.DataFrame(ids).assign(y=1 * (random.random(rows) < chances))


def score_with_worker(data: Split, kind: str) -> np.ndarray:
    """Returns the scores [test rows]."""
    job, weights = data.folder / "job.yaml", data.folder / "model.npz"
    keys = data.job(batch=0, kind=kind)
    del keys["workers"], keys["data"]["global_batch"]
    job.write_text(json.dumps(keys))
    run_worker(f"--job={job}", "--reference", f"--save-weights={weights}")
    return data.predict("test", f"--load-weights={weights}")


def score_with_vw(data: Split) -> np.ndarray:
    """Returns the scores [test rows]."""
    import vowpalwabbit

    for part in "train", "test":
        ids, y = data.ids[part], data.labels[part]
        spaces = [f"|{chr(65 + i)} c%d" for i in range(ids.shape[1])]
        rows = np.c_[y if data.regression else 2 * y - 1, ids]
        np.savetxt(data.folder / part, rows, fmt=["%g", *spaces])
    loss = "" if data.regression else "--loss_function logistic --link logistic"
    folder = data.folder
    for arguments in (
        f"{loss} -d {folder}/train -f {folder}/model.vw",
        f"-t -i {folder}/model.vw -d {folder}/test -p {folder}/scores",
    ):
        vowpalwabbit.Workspace(f"--quiet {arguments}").finish()
    return np.loadtxt(folder / "scores")


def measure(data: Split, scores: np.ndarray) -> dict[str, float]:
    loss = data.loss("test", scores)
    if data.regression:
        return {"rmse": loss**0.5}
    return {"log_loss": loss, "auc": roc_auc_score(data.labels["test"], scores)}


def main() -> None:
    LOADERS["clicks"] = make_clicks
    parser = argparse.ArgumentParser(description=__doc__)
    default = ["flights", "ratings", "clicks"]
    parser.add_argument("--data", nargs="+", choices=LOADERS, default=default)
    for name in parser.parse_args().data:
        with tempfile.TemporaryDirectory() as folder:
            data = Split(name, Path(folder))
            for system in "vw", "logistic", "deepfm":
                scores = (
                    score_with_vw(data)
                    if system == "vw"
                    else score_with_worker(data, system)
                )
                line = {"data": name, "system": system, **measure(data, scores)}
                print(json.dumps(line), flush=True)


if __name__ == "__main__":
    main()
