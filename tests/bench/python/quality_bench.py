"""The quality of the built-in models on real data, beside three peers.

    deploy/python tests/bench/python/quality_bench.py [--data NAME ...]

Every system tries four settings, which are the same on all data sets, for up to
eight epochs. The validation rows choose the setting and the epoch. Prints one
JSON line for each system, with its figures on the test rows. Vowpal Wabbit
needs `pip install vowpalwabbit`.
"""

import argparse
import functools
import itertools
import json
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import torch
from quality_data import LOADERS, Split, run_worker
from sklearn.linear_model import LogisticRegression, Ridge
from sklearn.metrics import roc_auc_score
from sklearn.preprocessing import OneHotEncoder
from torch import nn

EPOCHS, PATIENCE, BATCH, DIM = 8, 2, 1024, 16

# A system yields, after each epoch or only at its end, a function that scores
# a part of the data.
Scorers = Iterator[Callable[[str], np.ndarray]]


def train_worker(data: Split, rule: str, lr: float, **model: Any) -> Scorers:
    job, weights = data.folder / "job.yaml", data.folder / "model.npz"
    keys = {
        "epochs": EPOCHS,
        "optimizer": {"rule": rule, "lr": lr},
        "early_stopping": {"patience": PATIENCE, "keep": "best"},
    }
    job.write_text(json.dumps(data.job(BATCH, **model) | keys))
    run_worker(f"--job={job}", "--reference", f"--save-weights={weights}")
    yield lambda part: data.predict(part, f"--load-weights={weights}")


def train_sklearn(data: Split, l2: float) -> Scorers:
    encoder = OneHotEncoder(handle_unknown="ignore").fit(data.ids["train"])
    rows = {part: encoder.transform(ids) for part, ids in data.ids.items()}
    if data.regression:
        ridge = Ridge(alpha=l2).fit(rows["train"], data.labels["train"])
        yield lambda part: ridge.predict(rows[part])
    else:
        model = LogisticRegression(C=1 / l2, solver="liblinear")
        model.fit(rows["train"], data.labels["train"])
        yield lambda part: model.predict_proba(rows[part])[:, 1]


def train_vw(data: Split, flags: str, lr: float) -> Scorers:
    import vowpalwabbit

    def run(arguments: str) -> None:
        vowpalwabbit.Workspace(f"--quiet {arguments}").finish()

    def score(part: str) -> np.ndarray:
        run(f"-t -i {model} -d {data.path(part)}.vw -c -p {model}.scores")
        return np.loadtxt(f"{model}.scores")

    for part, ids in data.ids.items():
        if not (path := Path(f"{data.path(part)}.vw")).exists():
            y = data.labels[part]
            spaces = [f"|{chr(65 + i)} c%d" for i in range(ids.shape[1])]
            rows = np.c_[y if data.regression else 2 * y - 1, ids]
            np.savetxt(path, rows, fmt=["%g", *spaces])
    model, options = data.folder / "model.vw", f"{flags} {lr}"
    if not data.regression:
        options += " --loss_function logistic --link logistic"
    for epoch in range(EPOCHS):
        start = f"-i {model}" if epoch else "-b 22"
        run(f"{start} {options} -d {data.path('train')}.vw -c -f {model}")
        yield score


class DeepFm(nn.Module):
    """The worker's `deepfm`. Column 0 of a row is its linear weight."""

    def __init__(self, categories: int, fields: int) -> None:
        super().__init__()
        self.rows = nn.Embedding(categories, 1 + DIM)
        nn.init.normal_(self.rows.weight, std=0.01)
        self.layers = nn.Sequential(
            nn.Linear(fields * DIM, 64),
            nn.ReLU(),
            nn.Linear(64, 32),
            nn.ReLU(),
            nn.Linear(32, 1),
        )

    def forward(self, ids: torch.Tensor) -> torch.Tensor:
        weights, vectors = self.rows(ids).split([1, DIM], dim=2)
        pairs = (vectors.sum(1) ** 2 - (vectors**2).sum(1)).sum(1) / 2
        deep = self.layers(vectors.flatten(1))
        return (weights.sum(1) + deep).squeeze(1) + pairs


def train_torch(data: Split, l2: float, lr: float) -> Scorers:
    torch.manual_seed(1)
    torch.set_num_threads(1)
    torch.set_flush_denormal(True)
    ids = {part: torch.tensor(own) for part, own in data.ids.items()}
    labels = torch.tensor(data.labels["train"])
    mean = labels.mean()
    model = DeepFm(data.categories, ids["train"].shape[1])
    optimizer = torch.optim.Adam(
        model.parameters(), lr, weight_decay=l2 / len(labels), fused=True
    )

    def predict(rows: torch.Tensor) -> torch.Tensor:
        return model(rows) + mean if data.regression else model(rows).sigmoid()

    for _ in range(EPOCHS):
        for batch in torch.randperm(len(labels)).split(BATCH):
            scores, wanted = predict(ids["train"][batch]), labels[batch]
            optimizer.zero_grad()
            if data.regression:
                (nn.functional.mse_loss(scores, wanted) / 2).backward()
            else:
                nn.functional.binary_cross_entropy(scores, wanted).backward()
            optimizer.step()
        yield lambda part: predict(ids[part]).detach().numpy()


STRENGTHS, RATES = {"l2": [0.3, 1, 3, 10]}, {"lr": [0.03, 0.1, 0.3, 1]}
linear = functools.partial(train_worker, kind="logistic")
SYSTEMS: dict[str, tuple[Callable[..., Scorers], dict[str, Any]]] = {
    "sklearn": (train_sklearn, STRENGTHS),
    "logistic": (functools.partial(linear, rule="adagrad", lr=0.3), STRENGTHS),
    "vw-ftrl": (
        functools.partial(train_vw, flags="--ftrl --ftrl_beta 1 --ftrl_alpha"),
        RATES,
    ),
    "logistic-ftrl": (functools.partial(linear, rule="ftrl"), RATES),
    "vw-pairs": (functools.partial(train_vw, flags="-q :: -l"), RATES),
    "torch-deepfm": (train_torch, {"l2": [3, 10], "lr": [0.003, 0.01]}),
    "deepfm": (
        functools.partial(train_worker, rule="adagrad", kind="deepfm", dim=DIM),
        {"l2": [3, 10], "lr": [0.03, 0.1]},
    ),
}


def tune(data: Split, system: str) -> dict[str, float]:
    """Returns the best setting, with its figures on the test rows."""
    train, grid = SYSTEMS[system]
    best = np.inf
    for values in itertools.product(*grid.values()):
        setting, losses = dict(zip(grid, values, strict=True)), []
        for score in train(data, **setting):
            losses.append(data.loss("valid", score("valid")))
            if losses[-1] < best:
                best, chosen, scores = losses[-1], setting, score("test")
            if len(losses) - np.argmin(losses) > PATIENCE:
                break
    loss = data.loss("test", scores)
    if data.regression:
        return chosen | {"rmse": loss**0.5}
    auc = roc_auc_score(data.labels["test"], scores)
    return chosen | {"log_loss": loss, "auc": auc}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = functools.partial(parser.add_argument, nargs="+")
    add("--data", choices=LOADERS, default=["flights", "ratings"])
    add("--systems", choices=SYSTEMS, default=list(SYSTEMS))
    args = parser.parse_args()
    for name in args.data:
        with tempfile.TemporaryDirectory() as folder:
            data = Split(name, Path(folder))
            for system in args.systems:
                line = {"data": name, "system": system, **tune(data, system)}
                print(json.dumps(line), flush=True)


if __name__ == "__main__":
    main()
