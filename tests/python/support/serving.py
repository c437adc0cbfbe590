"""Helpers for the tests of `paramo serve`."""

import contextlib
import http.client
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary


def release(cluster, name, store):
    """Publishes and promotes a version, and returns its number."""
    version = cluster.models.publish(name, store)
    paramo.Versions(name, store).promote(version)
    return version.number


@contextlib.contextmanager
def serve(name, store, *flags, **options):
    with (
        paramo.LocalReplicas(name, store, flags=flags, **options) as local,
        paramo.Replicas(local, model=name, deadline=TIMEOUT) as client,
    ):
        yield local, client


def wrap_replica(faults, root):
    """Returns a folder with a `paramo-serve` that has the fault points on.

    LocalReplicas does not pass on Paramo's variables.
    """
    script = root / "bin" / "paramo-serve"
    script.parent.mkdir()
    script.write_text(
        f"#!/bin/sh\nexport PARAMO_FAULT_DIR='{faults.directory}'\n"
        f"exec '{binary(script.name)}' \"$@\"\n"
    )
    script.chmod(0o755)
    return script.parent


def page(address, path):
    """Returns the HTTP status and the text."""
    with contextlib.closing(http.client.HTTPConnection(address)) as link:
        link.request("GET", path)
        response = link.getresponse()
        return response.status, response.read().decode()


def plain_channel(address):
    return grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)])


@contextlib.contextmanager
def repeating(*checks):
    """Repeats each check on a thread. Yields a wait for more of each."""
    stop, counts = threading.Event(), [0] * len(checks)

    def repeat(index):
        while not stop.is_set():
            checks[index]()
            counts[index] += 1

    def await_progress():
        goals = [count + 3 for count in counts]
        wait_until(
            lambda: all(
                run.result() if run.done() else count >= goal
                for run, count, goal in zip(runs, counts, goals, strict=True)
            )
        )

    with ThreadPoolExecutor(len(checks)) as pool:
        runs = [pool.submit(repeat, index) for index in range(len(checks))]
        try:
            yield await_progress
            await_progress()
        finally:
            stop.set()
    for run in runs:
        run.result()
