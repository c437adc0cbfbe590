"""Measures a language model with a table of hashed n-grams, 16 rows a token.

`step` trains a small Qwen4-Exp with Adagrad, on one thread. The system "plain"
has the table in the process, with a sparse gradient. The others have it on one
server, over TCP. The systems take turns, in one process.

`server` trains only a table, with row-wise Adagrad and prefetch, and divides
the tokens by the server's processor time. Its keys are uniform, so a batch
repeats few of them, and all its rows are in memory.
"""

import argparse
import copy
import os
import statistics
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, NamedTuple

import torch
import transformers
from trial_summary import summarize, summarize_ratios

import paramo
import paramo.torch

ROWS_PER_TOKEN, VOCABULARY, LENGTH, RATE = 16, 4096, 256, 0.001
WARM_UP_STEPS = 2  # of each turn; prefetch starts with the second step
SERVER_TOKENS = 4096  # of a step


class Times(NamedTuple):
    """Milliseconds of the training thread. On a busy machine, the rest of
    `elapsed` is spent waiting for a core."""

    elapsed: float
    running: float
    blocked: float


def read_times() -> Times:
    queued = int(Path("/proc/thread-self/schedstat").read_text().split()[1])
    elapsed, running = 1e3 * time.perf_counter(), 1e3 * time.thread_time()
    return Times(elapsed, running, elapsed - running - queued / 1e6)


def time_steps(
    step: Callable[[Any], None], batches: Iterable[Any]
) -> list[Times]:
    """Times each step after the warm-up, with its turn of the loader. The last
    batch only lets prefetch read ahead."""
    readings = []
    for batch in batches:
        readings.append(read_times())
        step(batch)
    readings = readings[WARM_UP_STEPS:]
    return [
        Times(*(y - x for x, y in zip(start, end, strict=True)))
        for start, end in zip(readings, readings[1:], strict=False)
    ]


def build_model(args: argparse.Namespace) -> Any:
    config = transformers.Qwen4ExpTextConfig(
        vocab_size=VOCABULARY,
        hidden_size=256,
        num_hidden_layers=args.layers,
        layer_types=["linear_attention"] * args.layers,
        head_dim=32,
        linear_key_head_dim=32,
        linear_value_head_dim=32,
        linear_num_key_heads=4,
        linear_num_value_heads=4,
        moe_intermediate_size=256,
        shared_expert_intermediate_size=256,
        num_experts=2,
        num_experts_per_tok=1,
        hc_count=2,
        hc_lowrank=32,
        ple_layer_ids=[1],
        ple_embed_dim=ROWS_PER_TOKEN * args.dim,
        ngram_vocab_size_base=10_000,
        eos_token_id=0,
        use_cache=False,
    )
    return transformers.Qwen4ExpForCausalLM(config)


def ngrams_of(model: Any) -> Any:
    return model.model.layers[0].ple.ple_embedding


def trainer(model: Any, optimizer: Any) -> Callable[[Any], None]:
    def step(ids: Any) -> None:
        model(ids, labels=ids).loss.backward()
        optimizer.step()
        optimizer.zero_grad()

    return step


def measure_step(cluster: paramo.Cluster, args: argparse.Namespace) -> None:
    local = build_model(args)
    model = copy.deepcopy(local)
    ngrams_of(local).ngram_embedding.sparse = True
    plain = torch.optim.Adagrad(local.parameters(), RATE)
    ngrams = ngrams_of(model)
    with paramo.torch.distribute(
        model,
        torch.optim.Adagrad(model.parameters(), RATE),
        cluster,
        name="step",
        dense="external",
        tables=["*.ngram_embedding"],
    ) as optimizer:

        def prefetch(batches: Any) -> Any:
            return optimizer.prefetch(
                batches, lookups=lambda ids: ngrams(ids, None)
            )

        systems = {
            "plain": (trainer(local, plain), iter),
            "paramo": (trainer(model, optimizer), iter),
            "prefetch": (trainer(model, optimizer), prefetch),
        }
        turns: dict[str, list[Times]] = {name: [] for name in systems}
        shape = WARM_UP_STEPS + args.steps + 1, args.tokens // LENGTH, LENGTH
        for _ in range(args.rounds):
            for name, (step, wrap) in systems.items():
                batches = list((VOCABULARY ** torch.rand(shape)).long())  # Zipf
                columns = zip(*time_steps(step, wrap(batches)), strict=True)
                turns[name].append(Times(*map(statistics.mean, columns)))
    print(f"{'ms per step':12}", *(f"{x:>24}" for x in Times._fields))
    for name, own in turns.items():
        columns = zip(*own, strict=True)
        print(f"{name:12}", *(f"{summarize(x, 1):>24}" for x in columns))
    elapsed = {name: [x.elapsed for x in own] for name, own in turns.items()}
    for name, ratio in summarize_ratios(elapsed).items():
        print(f"{name}: {ratio}")


def measure_server(
    cluster: paramo.Cluster, pid: int, dim: int, args: argparse.Namespace
) -> None:
    rows = args.table_mb * 10**6 // (4 * dim)
    rule = paramo.RowwiseAdagrad(lr=RATE)
    table = paramo.torch.Embedding(rows, dim, cluster=cluster, rule=rule)
    plain = torch.optim.SGD(table.parameters(), RATE)
    keys = SERVER_TOKENS * ROWS_PER_TOKEN
    with paramo.torch.distribute(
        table, plain, cluster, name=f"server-{dim}", dense="external"
    ) as optimizer:

        def step(ids: Any) -> float:
            """Returns the server's processor seconds so far."""
            table(ids).sum().backward()
            optimizer.step()
            optimizer.zero_grad()
            # Linux derives the id of a process's clock from its pid.
            return time.clock_gettime(~pid << 3 | 2)

        for ids in torch.arange(rows).split(keys):  # stores all rows
            step(ids)
        shape = WARM_UP_STEPS + args.server_steps + 1, keys
        seconds = list(
            map(step, optimizer.prefetch(torch.randint(rows, shape)))
        )
    each = (seconds[-2] - seconds[WARM_UP_STEPS - 1]) / args.server_steps
    print(
        f"{rows:,} rows of {dim}: {SERVER_TOKENS / each:,.0f} tokens per "
        "second and server core"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parts = ["step", "server"]
    parser.add_argument("--parts", nargs="+", choices=parts, default=parts)
    parser.add_argument("--dim", type=int, default=160)
    parser.add_argument("--layers", type=int, default=2)
    parser.add_argument("--tokens", type=int, default=512)
    parser.add_argument("--steps", type=int, default=4)
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--server-dims", nargs="+", type=int, default=[64, 160])
    parser.add_argument("--server-steps", type=int, default=12)
    parser.add_argument("--table-mb", type=int, default=500)
    args = parser.parse_args()
    os.environ["PARAMO_SHM"] = "off"
    torch.set_num_threads(1)
    torch.manual_seed(0)
    if "step" in args.parts:
        with paramo.LocalCluster() as local, paramo.connect(local) as cluster:
            measure_step(cluster, args)
    for dim in args.server_dims if "server" in args.parts else ():
        with paramo.LocalCluster() as local, paramo.connect(local) as cluster:
            pids = {x["process"]: int(x["pid"]) for x in local.processes}
            measure_server(cluster, pids["server-1"], dim, args)


if __name__ == "__main__":
    main()
