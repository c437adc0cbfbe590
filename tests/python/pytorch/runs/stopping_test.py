"""A stopped worker without batches waits for its peers to agree on a step."""

import types

import pytest

pytest.importorskip("torch")
from paramo.torch.run import stopping  # noqa: E402
from paramo.torch.run.stop_request import StopRequest  # noqa: E402


def test_the_wait_begins_when_the_worker_becomes_idle(monkeypatch):
    run = types.SimpleNamespace(state=types.SimpleNamespace(stop=StopRequest()))
    clock, stops = types.SimpleNamespace(), []
    monkeypatch.setattr(stopping, "time", clock)
    monkeypatch.setattr(stopping, "is_job_stopped", lambda: True)
    monkeypatch.setattr(stopping, "stop", lambda _: stops.append(now))
    # A step takes 2 s, and the worker then has no batch.
    for now, is_idle in (0, False), (2, True), (2.9, True), (3.1, True):
        clock.monotonic = lambda now=now: now
        stopping.between_steps(run, is_idle)
    assert stops == [3.1]
