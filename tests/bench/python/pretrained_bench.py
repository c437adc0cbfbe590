"""Loads, trains and saves a language model whose table has a given size.

The table is Qwen4-Exp's for n-grams, in parts, or Gemma 4's with the embeddings
of all layers, in one tensor.

It prints the worker's peak memory beside that with a table of 8 MB, and the CPU
time of loading and saving beside that of `cp`. It needs free disk space of
about four times the table's size, and removes its files.
"""

import argparse
import concurrent.futures
import contextlib
import multiprocessing
import os
import resource
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import paramo
import paramo.torch
import torch
import transformers as hf
from safetensors import safe_open

HEADS, STEPS, VOCABULARY, SMALL_BYTES = 16, 3, 400, 8 * 10**6
DTYPES = {"f32": torch.float32, "f16": torch.float16, "bf16": torch.bfloat16}
# The servers count as idle once they use a fifth of a core or less.
IDLE_SECONDS, IDLE_CPU_SECONDS = 0.5, 0.1


class Cost(NamedTuple):
    """In seconds. The cluster's CPU time includes its background writes."""

    wall: float
    worker: float
    cluster: float


class Result(NamedTuple):
    costs: dict[str, Cost]
    peak_bytes: int


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("gigabytes", type=float, help="of the table's files")
    parser.add_argument("--model", choices=["qwen", "gemma"], default="qwen")
    parser.add_argument("--dtype", choices=DTYPES, default="bf16")
    parser.add_argument("--dim", type=int, default=160, help="of a row")
    parser.add_argument("--memory-limit", default="512MiB", help="of a server")
    parser.add_argument("--dir", help="for the files; default: $TMPDIR")
    options = parser.parse_args()
    os.environ["PARAMO_MEMORY_LIMIT"] = options.memory_limit
    small, _ = measure(SMALL_BYTES, options)
    large, copy_seconds = measure(int(options.gigabytes * 10**9), options)
    print(
        f"peak RSS: {large.peak_bytes / 2**20:.0f} MiB, "
        f"{large.peak_bytes / small.peak_bytes:.2f} times that with 8 MB"
    )
    print(f"cp: {copy_seconds:.2f} s of CPU")
    for name, cost in large.costs.items():
        print(
            f"{name}: {cost.wall:.1f} s. CPU of the worker {cost.worker:.2f} s "
            f"({cost.worker / copy_seconds:.1f} times cp), of the cluster "
            f"{cost.cluster:.2f} s ({cost.cluster / copy_seconds:.1f} times cp)"
        )


def measure(size: int, options: Any) -> tuple[Result, float]:
    """Returns the result of a new worker process, and the CPU time of `cp`."""
    with (
        tempfile.TemporaryDirectory(dir=options.dir) as path,
        paramo.LocalCluster(directory=f"{path}/cluster") as local,
    ):
        folder = Path(path)
        write_checkpoint(local, folder / "first", size, options)
        copy_seconds = time_copy(folder / "first", folder / "copy")
        pids = [x["pid"] for x in local.processes]
        spawn = multiprocessing.get_context("spawn")
        with concurrent.futures.ProcessPoolExecutor(1, spawn) as pool:
            call = pool.submit(work, local.address, pids, folder, options.dtype)
            result = call.result()
        check_saved(folder / "first", folder / "trained")
        return result, copy_seconds


def write_checkpoint(local: Any, path: Path, size: int, options: Any) -> None:
    """Saves a new model, whose rows the servers compute and never store."""
    dtype = DTYPES[options.dtype]
    configure = configure_gemma if options.model == "gemma" else configure_qwen
    config = configure(size // (options.dim * dtype.itemsize), options.dim)
    with paramo.torch.building(min_bytes=1 << 20):
        model = hf.AutoModelForCausalLM.from_config(config, dtype=dtype)
    with (
        paramo.connect(local) as cluster,
        distribute(model, cluster, "first", options.dtype),
    ):
        model.save_pretrained(path)


def configure_qwen(rows: int, dim: int) -> Any:
    return hf.Qwen4ExpTextConfig(
        vocab_size=VOCABULARY,
        hidden_size=64,
        num_hidden_layers=1,
        layer_types=["linear_attention"],
        linear_key_head_dim=16,
        linear_value_head_dim=16,
        linear_num_key_heads=2,
        linear_num_value_heads=2,
        moe_intermediate_size=16,
        shared_expert_intermediate_size=16,
        num_experts=2,
        num_experts_per_tok=1,
        hc_count=2,
        hc_lowrank=8,
        ple_layer_ids=[1],
        ple_embed_dim=HEADS * dim,
        ngram_vocab_size_base=rows // HEADS,
        split_ngram_parts=16,
        eos_token_id=1,
        use_cache=False,
    )


def configure_gemma(rows: int, dim: int) -> Any:
    return hf.Gemma4TextConfig(
        vocab_size=VOCABULARY,
        hidden_size=16,
        intermediate_size=16,
        num_hidden_layers=1,
        layer_types=["full_attention"],
        num_attention_heads=1,
        num_key_value_heads=1,
        vocab_size_per_layer_input=rows,
        hidden_size_per_layer_input=dim,
        use_cache=False,
    )


def distribute(model: Any, cluster: Any, name: str, storage: str) -> Any:
    return paramo.torch.distribute(
        model,
        torch.optim.AdamW(model.parameters(), 1e-3),
        cluster,
        name=name,
        dense="external",
        table_options={"rule": paramo.RowwiseAdagrad(0.01), "storage": storage},
    )


def time_copy(source: Path, target: Path) -> float:
    def children() -> float:
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    start = children()
    subprocess.run(["cp", "-r", "--reflink=never", source, target], check=True)
    seconds = children() - start
    shutil.rmtree(target)
    return seconds


def work(address: str, pids: list[int], folder: Path, storage: str) -> Result:
    costs: dict[str, Cost] = {}
    with paramo.connect(address) as cluster:
        with paramo.torch.building(min_bytes=1 << 20):
            model = hf.AutoModelForCausalLM.from_pretrained(folder / "first")
        with timed(costs, "load", pids):
            optimizer = distribute(model, cluster, "trained", storage)
        with optimizer:
            model.train()
            for ids in torch.randint(2, VOCABULARY, (STEPS, 4, 64)):
                optimizer.zero_grad()
                model(ids, labels=ids).loss.backward()
                optimizer.step()
            with timed(costs, "save", pids):
                model.save_pretrained(folder / "trained")
    # Unlike `getrusage`, this leaves out the process that has started this one.
    status = Path("/proc/self/status").read_text()
    return Result(costs, int(status.split("VmHWM:")[1].split()[0]) * 1024)


@contextlib.contextmanager
def timed(
    costs: dict[str, Cost], name: str, pids: Sequence[int]
) -> Iterator[None]:
    cluster = idle_cpu_seconds(pids)
    wall, worker = time.monotonic(), time.process_time()
    yield
    wall, worker = time.monotonic() - wall, time.process_time() - worker
    costs[name] = Cost(wall, worker, idle_cpu_seconds(pids) - cluster)


def idle_cpu_seconds(pids: Sequence[int]) -> float:
    """Returns the CPU time of the processes, once they are idle."""

    def read() -> float:
        stats = (Path(f"/proc/{x}/stat").read_text() for x in pids)
        fields = (x.rpartition(")")[2].split() for x in stats)
        ticks = sum(int(x[11]) + int(x[12]) for x in fields)
        return ticks / os.sysconf("SC_CLK_TCK")

    last = read()
    while True:
        time.sleep(IDLE_SECONDS)
        if (now := read()) - last <= IDLE_CPU_SECONDS:
            return now
        last = now


def check_saved(first: Path, trained: Path) -> None:
    """Compares a part of the table, of which few rows have trained."""
    parts = []
    for folder in first, trained:
        for path in folder.glob("*.safetensors"):
            with safe_open(path, "pt", backend="pread") as file:
                for name in file.keys():  # noqa: SIM118
                    if ".shard_15." in name:
                        parts.append(file.get_tensor(name))
                    elif ".embed_tokens_per_layer." in name:
                        parts.append(file.get_slice(name)[:VOCABULARY])
    changed = int((parts[0] != parts[1]).any(1).sum())
    assert 0 < changed <= 2 * STEPS * 4 * 64, changed


if __name__ == "__main__":
    main()
