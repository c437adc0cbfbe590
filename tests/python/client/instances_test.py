"""The search for live objects."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from paramo.instances import instances_of


class Base:
    pass


class Derived(Base):
    pass


def test_instances_of_subclasses_are_found():
    objects = {Base(), Derived()}
    assert set(instances_of(Base)) == objects
    assert len(instances_of(Derived)) == 1


def test_another_thread_can_finish_a_tuple_during_the_search():
    building, resume = threading.Event(), threading.Event()

    def items():
        yield []
        building.set()
        resume.wait()

    def after_the_search(frame, event, function):
        if event == "c_return" and function.__module__ == "gc":
            resume.set()
            built.exception()

    with ThreadPoolExecutor() as pool:
        built = pool.submit(tuple, items())
        building.wait()
        sys.setprofile(after_the_search)
        try:
            instances_of(Base)
            assert resume.is_set()
        finally:
            sys.setprofile(None)
            resume.set()
    assert built.result() == ([],)
