"""Measures the CPU time of scoring requests with Criteo's columns.

With --history, a request instead has one user's history and many candidates.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import numpy as np
import tritonclient.http as triton
from click_files import Clicks

import paramo
from paramo.local import binary

sys.path.append(str(Path(__file__).parents[2] / "python"))
from support.scoring import ScoringGroup, text_request

ITEMS = 20_000  # of --history


def draw_items(random: Any, count: int) -> list[str]:
    return [str(item) for item in random.choice(ITEMS, count, replace=False)]


def write_data(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    """Returns the job's keys for the file."""
    if not options.history:
        Clicks.draw(options.rows, seed=1).write_criteo(folder / "day.tsv")
        return {"format": "criteo", "file": "day.tsv"}
    table = np.random.default_rng(1).integers(ITEMS, size=(options.rows, 12))
    lines = [
        f"{user % 2},{user},{item},{'|'.join(map(str, history))}\n"
        for user, item, *history in table.tolist()
    ]
    (folder / "day.csv").write_text("y,user,item,history\n" + "".join(lines))
    columns = {"categorical": ["user", "item"], "multi_valued": "history"}
    return {"format": "csv", "file": "day.csv", "label": "y"} | columns


def publish(folder: Path, options: argparse.Namespace) -> None:
    job = {
        "job": "clicks",
        "workers": 1,
        "epochs": 1,
        "data": write_data(folder, options) | {"global_batch": 2048},
        "model": {
            "kind": "deepfm",
            "dim": options.dim,
            "hidden": options.hidden,
        },
        "optimizer": {"rule": "adagrad", "lr": 0.01},
    }
    (folder / "job.yaml").write_text(json.dumps(job))
    with (
        paramo.LocalCluster(servers=1) as local,
        paramo.connect(local.address) as cluster,
    ):
        flags = (
            "--job=job.yaml",
            f"--address={local.address}",
            "--log-level=error",
        )
        subprocess.run(
            [binary("paramo-worker"), *flags], cwd=folder, check=True
        )
        print(cluster.models.publish("clicks", folder / "store").rows, "rows")


def encode(clicks: Clicks, is_binary: bool) -> tuple[bytes, dict[str, Any]]:
    """Returns the body and the headers of a request."""
    ids = np.char.mod("%08x", clicks.ids).astype(object)
    inputs = []
    for prefix, datatype, table in (
        ("I", "FP32", clicks.counts.astype("f4")),
        ("C", "BYTES", ids),
    ):
        for number, column in enumerate(table.T, 1):
            inputs.append(
                triton.InferInput(f"{prefix}{number}", column.shape, datatype)
            )
            inputs[-1].set_data_from_numpy(column, is_binary)
    outputs = [triton.InferRequestedOutput("score", is_binary)]
    body, length = triton.InferenceServerClient.generate_request_body(
        inputs, outputs
    )
    return body, {"Inference-Header-Content-Length": length} if length else {}


def draw_requests(options: argparse.Namespace) -> dict[str, list[Any]]:
    """Returns 100 bodies with their headers for each form of tensors."""
    if not options.history:
        batches = [Clicks.draw(options.examples, 2 + i) for i in range(100)]
        return {
            form: [encode(x, form == "binary") for x in batches]
            for form in ("JSON", "binary")
        }
    random, requests = np.random.default_rng(2), []
    for user in draw_items(random, 100):
        history = "|".join(draw_items(random, options.history))
        items = draw_items(random, options.examples)
        columns = {"user": [user], "history": [history], "item": items}
        requests.append((json.dumps(text_request(columns)), {}))
    return {"JSON": requests}


def cpu_seconds(pids: list[int]) -> float:
    stats = [Path(f"/proc/{pid}/stat").read_text().split() for pid in pids]
    return sum(int(x[13]) + int(x[14]) for x in stats) / os.sysconf(
        "SC_CLK_TCK"
    )


def measure(group: Any, requests: list[Any]) -> str:
    link, times = group.connect(), []
    before = cpu_seconds(group.pids)
    for body, headers in requests:
        start = time.perf_counter()
        link.request("POST", f"{group.path}/infer", body, headers)
        response = link.getresponse()
        text = response.read()
        times.append(time.perf_counter() - start)
        assert response.status == 200, text
    link.close()
    cpu = (cpu_seconds(group.pids) - before) / len(requests)
    return f"CPU {cpu * 1e3:.2f} ms, median {np.median(times) * 1e3:.2f} ms"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=100_000, help="to train on")
    parser.add_argument("--examples", type=int, default=100, help="per request")
    parser.add_argument("--dim", type=int, default=8)
    parser.add_argument("--hidden", type=int, nargs="+", default=[64, 32])
    parser.add_argument("--history", type=int, default=0, help="its items")
    options = parser.parse_args()
    forms = draw_requests(options)
    with tempfile.TemporaryDirectory() as folder:
        publish(Path(folder), options)
        for shards in 1, 2:
            with ScoringGroup(
                "clicks", f"{folder}/store", version=1, shards=shards
            ) as group:
                for form, requests in forms.items():
                    print(
                        f"{shards} shard(s), {form}:",
                        measure(group, requests * 5),
                    )


if __name__ == "__main__":
    main()
