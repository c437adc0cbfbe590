"""Offers a serving process more requests for scores than it can answer.

    PYTHONPATH=build/release/python:tests/python \\
        deploy/python tests/bench/python/scoring_overload_bench.py

The process and the callers each get one processor. Requests arrive at random
times, each on a new connection, and a caller closes its connection when its
time is over. The capacity is measured before and after each trial.
"""

import argparse
import asyncio
import collections
import json
import os
import random
import tempfile
import time
from pathlib import Path

from click_files import Clicks
from scoring_bench import encode, publish
from support.scoring import ScoringGroup

SERVER_CPU, CALLER_CPU = sorted(os.sched_getaffinity(0))[:2]


def make_request(group, examples, timeout):
    """Returns the bytes of a request that states `timeout`, unless it is 0."""
    body = json.loads(encode(Clicks.draw(examples, 2), is_binary=False)[0])
    body["parameters"] = {"timeout": int(timeout * 1e6)}
    text = json.dumps(body)
    return (
        f"POST {group.path}/infer HTTP/1.1\r\nHost: localhost\r\n"
        f"Connection: close\r\nContent-Length: {len(text)}\r\n\r\n{text}"
    ).encode()


async def ask(group, request, timeout):
    """Returns the HTTP status, or "late"."""
    writer = None
    try:
        async with asyncio.timeout(timeout):
            address = group.http[0].split(":")
            reader, writer = await asyncio.open_connection(*address)
            writer.write(request)
            return (await reader.read())[9:12].decode()
    except TimeoutError:
        return "late"
    except OSError:
        return "closed"
    finally:
        if writer:
            writer.close()


async def measure_capacity(group, request, seconds=2):
    """Returns the requests per second of four sequential callers."""

    async def repeat():
        answers = 0
        while time.monotonic() < start + seconds:
            answers += await ask(group, request, 60) == "200"
        return answers

    start = time.monotonic()
    answers = await asyncio.gather(*(repeat() for _ in range(4)))
    return sum(answers) / (time.monotonic() - start)


async def offer(group, request, rate, options):
    """Returns the outcomes per second, without the first four timeouts."""
    warm_up = 4 * options.timeout
    start = time.monotonic()
    arrival = 0
    calls = []
    while (arrival := arrival + random.expovariate(rate)) < (
        warm_up + options.seconds
    ):
        await asyncio.sleep(start + arrival - time.monotonic())
        call = asyncio.create_task(ask(group, request, options.timeout))
        calls.append((arrival, call))
    outcomes = [(at, await call) for at, call in calls]
    counts = collections.Counter(x for at, x in outcomes if at >= warm_up)
    return {name: n / options.seconds for name, n in counts.items()}


async def measure(group, options):
    plain = make_request(group, options.examples, 0)
    stated = make_request(group, options.examples, options.timeout)
    before = await measure_capacity(group, plain)
    for load in options.loads:
        for name, request in ("stated", stated), ("not stated", plain):
            rates = await offer(group, request, load * before, options)
            after = await measure_capacity(group, plain)
            capacity = (before + after) / 2
            shares = {x: round(rates[x] / capacity, 2) for x in sorted(rates)}
            print(
                f"load {load}, deadline {name}: capacity {capacity:.0f}/s,",
                f"outcomes as shares of it {shares}",
                flush=True,
            )
            before = after


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--loads", type=float, nargs="+", default=[2, 5])
    parser.add_argument("--examples", type=int, default=300, help="per request")
    parser.add_argument("--timeout", type=float, default=0.5, help="seconds")
    parser.add_argument("--seconds", type=float, default=10, help="per trial")
    options = parser.parse_args()
    model = argparse.Namespace(rows=20_000, dim=8, hidden=[64, 32], history=0)
    with tempfile.TemporaryDirectory() as folder:
        publish(Path(folder), model)
        os.sched_setaffinity(0, {SERVER_CPU})
        with ScoringGroup("clicks", f"{folder}/store", version=1) as group:
            os.sched_setaffinity(0, {CALLER_CPU})
            asyncio.run(measure(group, options))


if __name__ == "__main__":
    main()
