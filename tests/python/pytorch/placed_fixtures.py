"""Fixtures that start a run in each placement. It is a pytest plugin."""

import functools

import paramo
import pytest
from placed_model import PLACEMENTS, Trainer


@pytest.fixture(params=PLACEMENTS)
def placement(request):
    return request.param


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


@pytest.fixture
def wrap(placement, client, name):
    return functools.partial(PLACEMENTS[placement], cluster=client, name=name)


@pytest.fixture
def start(wrap):
    def start(run, existing="resume", seed=0, width=3, **options):
        own = functools.partial(wrap, run=run, existing=existing, **options)
        return Trainer(own, seed=seed, width=width)

    return start
