"""What `isolated` undoes after each test."""

import os
import sys
from unittest import mock

from support.isolation import isolated

from paramo.default_cluster import default_cluster


def test_the_environment_is_restored(monkeypatch):
    for name in "CHANGED", "REMOVED":
        monkeypatch.setenv(name, "before")
    before = dict(os.environ)
    with isolated("test"):
        os.environ.update(ADDED="during", CHANGED="during")
        del os.environ["REMOVED"]
    assert dict(os.environ) == before


def test_each_test_gets_its_own_default_connection(address, monkeypatch):
    monkeypatch.setenv("PARAMO_ADDRESS", address)
    with isolated("test"):
        first = default_cluster()
    assert first.closed
    of_a_fixture = default_cluster()
    with isolated("test"):
        assert default_cluster() is of_a_fixture
    assert not of_a_fixture.closed


def test_the_seed_depends_only_on_the_name(monkeypatch):
    monkeypatch.setitem(sys.modules, "torch", fake := mock.Mock())
    for name in "a", "b", "a":
        with isolated(name):
            pass
    first, other, again = fake.default_generator.manual_seed.call_args_list
    assert first == again != other
