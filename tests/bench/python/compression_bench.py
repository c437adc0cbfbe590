"""Time to accuracy of each compression method over a rate-limited link.

Two network namespaces run one worker each, and the first also runs the cluster.
The workers train the demo's Fashion-MNIST model with NumPy. The clock stops
while they evaluate. Needs root, iproute2 and dnsmasq.
"""

import argparse
import contextlib
import gzip
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np

import paramo

sys.path.append(str(Path(__file__).parents[2] / "python"))
from support.private_network import Network  # noqa: E402

DATA = Path("/usr/share/datasets/fashion-mnist")
HOSTS = ["192.0.2.1", "192.0.2.2"]
ADDRESS = f"{HOSTS[0]}:7700"
LAYERS = [(784, 256), (256, 128), (128, 10)]
LR, BATCH, EVALUATE_EVERY = 0.01, 64, 20
CASES = [
    "ps/none",
    "ps/topk:0.01",
    "ps/sign",
    "allreduce/none",
    "allreduce/f16",
    "allreduce/bf16",
    "allreduce/powersgd:4",
]


def load(part):
    def read(kind, offset):
        packed = (DATA / f"{part}-{kind}-ubyte.gz").read_bytes()
        return np.frombuffer(gzip.decompress(packed), "u1", offset=offset)

    return read("images-idx3", 16).reshape(-1, 784), read("labels-idx1", 8)


def initial_weights(random):
    weights = {}
    for i, shape in enumerate(LAYERS):
        limit = np.sqrt(6 / sum(shape))
        weights[f"w{i}"] = random.uniform(-limit, limit, shape).astype("f4")
        weights[f"b{i}"] = np.zeros(shape[1], "f4")
    return weights


def forward(weights, images):
    values = [images / np.float32(255)]
    for i in range(len(LAYERS)):
        values.append(values[i].clip(0) @ weights[f"w{i}"] + weights[f"b{i}"])
    return values


def gradients(weights, images, labels):
    *inputs, logits = forward(weights, images)
    error = np.exp(logits - logits.max(1, keepdims=True))
    error /= error.sum(1, keepdims=True)
    error[np.arange(BATCH), labels] -= 1
    error /= BATCH
    grads = dict.fromkeys(weights)
    for i in reversed(range(len(LAYERS))):
        grads[f"w{i}"], grads[f"b{i}"] = (
            inputs[i].clip(0).T @ error,
            error.sum(0),
        )
        if i > 0:
            error = error @ weights[f"w{i}"].T * (inputs[i] > 0)
    return grads


@contextlib.contextmanager
def on_servers(cluster, group, weights, method):
    dense = cluster.dense(
        "model", weights, rule=paramo.Adagrad(lr=LR), compress=method
    )

    def update(grads, _):
        dense.push(grads)
        job.clock()
        dense.pull(weights)

    with cluster.job("train", workers=group.size, lease=60) as job:
        yield update


@contextlib.contextmanager
def on_workers(_, group, weights, method):
    shapes = [value.shape for value in weights.values()]
    reducer = paramo.CompressedAllReduce(group, method, shapes)
    squares = dict.fromkeys(weights, 0)

    def update(grads, step):
        reducer.average(grads.values(), step)
        for key, grad in grads.items():
            squares[key] += grad * grad
            weights[key] -= LR * grad / (np.sqrt(squares[key]) + 1e-10)

    yield update


def train(args):
    strategy, method = args.cases[0].split("/")
    updater = {"ps": on_servers, "allreduce": on_workers}[strategy]
    (images, labels), test = load("train"), load("t10k")
    random = np.random.default_rng(args.seed)
    weights = initial_weights(random)
    steps, seconds, accuracy = 0, 0.0, np.zeros(1)
    with (
        paramo.connect(ADDRESS) as cluster,
        cluster.group(
            "ring",
            2,
            rank=args.rank,
            lease=60,
            listen=f"{HOSTS[args.rank]}:0",
            insecure_listen=True,
        ) as group,
        updater(cluster, group, weights, method) as update,
    ):
        setup_bytes = cluster.stats["bytes_sent"]
        group.barrier()
        while accuracy < args.target and steps < args.steps:
            began = time.monotonic()
            for _ in range(EVALUATE_EVERY):
                at = random.integers(len(labels), size=(2, BATCH))[args.rank]
                update(gradients(weights, images[at], labels[at]), steps)
                steps += 1
            seconds += time.monotonic() - began
            if args.rank == 1:
                logits = forward(weights, test[0])[-1]
                accuracy[0] = (logits.argmax(1) == test[1]).mean()
            group.broadcast(accuracy, root=1)
        sent = cluster.stats["bytes_sent"] - setup_bytes + group.bytes_sent
    result = {
        "case": args.cases[0],
        "bytes_per_step": sent // steps,
        "accuracy": accuracy[0],
        "steps": steps,
        "seconds": round(seconds, 1),
    }
    if args.rank == 1:
        print(json.dumps(result))


def measure(case, args):
    with tempfile.TemporaryDirectory() as root, contextlib.ExitStack() as stack:
        network = Network(Path(root), stack)
        hosts = [network.add_host(address) for address in HOSTS]
        limit = f"rate {args.mbit}mbit burst 16kb latency 200ms"
        for host in hosts:
            host.run(
                *f"tc qdisc add dev eth0 root tbf {limit}".split()
            ).check_returncode()
        quiet = "--log-level=error"
        hosts[0].serve(
            "coordinator",
            f"--listen={ADDRESS}",
            "--servers=1",
            "--shards=8",
            quiet,
        )
        hosts[0].serve(
            "server",
            f"--listen={HOSTS[0]}:0",
            f"--coordinator={ADDRESS}",
            quiet,
        )
        flags = [
            f"--{key}={vars(args)[key]}" for key in ("target", "steps", "seed")
        ]
        workers = [
            host.start(sys.executable, __file__, case, f"--rank={rank}", *flags)
            for rank, host in enumerate(hosts)
        ]
        for worker in workers:
            if worker.wait() != 0:
                raise subprocess.CalledProcessError(worker.returncode, case)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "cases", nargs="*", default=CASES, metavar="STRATEGY/METHOD"
    )
    parser.add_argument("--target", type=float, default=0.84, help="accuracy")
    parser.add_argument("--steps", type=int, default=1000, help="at most")
    parser.add_argument("--mbit", type=int, default=100, help="each direction")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rank", type=int, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.rank is not None:
        train(args)
        return
    os.environ["OPENBLAS_NUM_THREADS"] = "1"
    for case in args.cases:
        measure(case, args)


if __name__ == "__main__":
    main()
