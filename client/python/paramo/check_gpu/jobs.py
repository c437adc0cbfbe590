"""Small jobs and synthetic data for every built-in model."""

import json
import struct
import uuid
from collections.abc import Mapping
from pathlib import Path

import numpy as np

# The name of each model's data in the folder, the job's description of that
# data, and the model's options.
MODELS = {
    "mlp": ("", "format: idx, dir: {}", "layers: [16, 12, 3]"),
    "softmax": ("", "format: idx, dir: {}", "layers: [16, 3]"),
    "logistic": ("clicks.svm", "format: libsvm, file: {}", ""),
    "deepfm": (
        "clicks.csv",
        "format: csv, file: {}, label: click, numeric: [price], "
        "categorical: [user, item]",
        "dim: 4, hidden: [8]",
    ),
    "link": ("Packages", "format: debgraph, file: {}", "dim: 4"),
}

# Such a batch has 80,000 features. A GPU sorts up to about 5,000 in one block.
CLICK_BATCH = 2048


def write_data(folder: Path) -> None:
    random = np.random.default_rng(1)
    for name in ["train", "t10k"]:
        images = random.integers(0, 256, (601, 16), np.uint8)
        labels = images[:, :3].argmax(axis=1).astype(np.uint8)
        (folder / f"{name}-images-idx3-ubyte").write_bytes(
            struct.pack(">4I", 0x803, 601, 4, 4) + images.tobytes()
        )
        (folder / f"{name}-labels-idx1-ubyte").write_bytes(
            struct.pack(">2I", 0x801, 601) + labels.tobytes()
        )
    pairs = random.integers(1, 40, (700, 2))
    (folder / "clicks.svm").write_text(
        "".join(f"{int(a > b)} {a}:1 {40 + b}:0.5\n" for a, b in pairs)
    )
    (folder / "clicks.csv").write_text(
        "click,user,item,price\n"
        + "".join(f"{int(a > b)},u{a},i{b},{b / 40}\n" for a, b in pairs)
    )
    (folder / "Packages").write_text(
        "".join(
            f"Package: p{i}\nDepends: p{a}, p{b}\n\n"
            for i, (a, b) in enumerate(pairs[:300])
        )
    )


def write_job(
    folder: Path, model: str, workers: int = 1, extra: str = ""
) -> Path:
    """Writes job.yaml for a job with a new name. `extra` is further YAML."""
    name, description, options = MODELS[model]
    data = description.format(json.dumps(str(folder / name)))
    path = folder / "job.yaml"
    path.write_text(
        f"job: j{uuid.uuid4().hex}\nepochs: 2\n"
        f"workers: {workers}\ndata: {{{data}, global_batch: 60}}\n"
        f"model: {{kind: {model}, {options}}}\n"
        f"optimizer: {{rule: sgd, lr: 0.3}}\n{extra}\n"
    )
    return path


def write_clicks(folder: Path, rows: int) -> None:
    """Writes `rows` training rows with the 39 columns of Criteo's click log."""
    random = np.random.default_rng(rows)
    vocabularies = np.geomspace(4, 2e6, 26)
    line = "\t".join(["%d"] * 14 + ["%08x"] * 26) + "\n"
    for name, count in ("train.tsv", rows), ("test.tsv", 50):
        ids = (vocabularies ** random.random((count, 26))).astype(int)  # Zipf
        numbers = random.exponential(10, (count, 13)).astype(int)
        labels = ids[:, 0] + random.logistic(size=count) > 2
        cells = np.column_stack([labels, numbers, ids]).tolist()
        (folder / name).write_text("".join(line % tuple(row) for row in cells))


def write_click_job(
    folder: Path,
    model: Mapping[str, object],
    batch: int = CLICK_BATCH,
    **options: object,
) -> Path:
    """Writes job.yaml for those rows. `options` replace the job's own keys."""
    job = {
        "job": f"j{uuid.uuid4().hex}",
        "workers": 1,
        "epochs": 1,
        "sync": "async",
        "data": {
            "format": "criteo",
            "file": str(folder / "train.tsv"),
            "test_file": str(folder / "test.tsv"),
            "global_batch": batch,
        },
        "model": model,
        # A run that overshoots or overfits would fail as worse than a constant.
        "optimizer": {"rule": "adagrad", "lr": 1e-4},
    }
    path = folder / "job.yaml"
    path.write_text(json.dumps(job | options, ensure_ascii=False))
    return path
