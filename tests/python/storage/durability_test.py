"""Checks each cell of the table of failures in docs/reference/guarantees.md."""

import re
from pathlib import Path
from typing import NamedTuple

import pytest
from recovery_hosts import Harm
from recovery_trial import DURABILITIES, Fault, Trial
from support.calendars import compile_library

PAGE = Path(__file__).parents[3] / "docs/reference/guarantees.md"

pytestmark = pytest.mark.in_memory  # only the images of the volumes


class Failure(NamedTuple):
    harms: tuple[Harm, ...]  # of each server, which has every shard
    recovers: bool = False


# By the first words of their rows.
FAILURES = {
    "Any of these failures": Failure((Harm.OLDER, Harm.NONE)),
    "All processes crash": Failure((Harm.CRASH,) * 2),
    "All hosts lose power": Failure((Harm.POWER_LOSS,) * 2),
    "All volumes fail": Failure((Harm.REMOUNT,) * 2),
    "Either of those two": Failure((Harm.POWER_LOSS, Harm.REMOUNT), True),
    "All servers return": Failure((Harm.OLDER,) * 2),
    "A single replica loses power": Failure((Harm.POWER_LOSS,)),
    "A single replica returns": Failure((Harm.OLDER,)),
}


def read_table():
    """Returns the cells of each row by durability, as (loses, waits)."""
    section = PAGE.read_text().split("\n## Durability\n")[1].split("\n## ")[0]
    table = re.search(r"^\| Failure .*?\n\n", section, re.M | re.S)[0]
    head, _, *rows = ([cell.strip(" `") for cell in line.split("|")[1:-1]]
                      for line in table.strip().splitlines())
    return {row[0]: dict(zip(head[1:], map(read_cell, row[1:]), strict=True))
            for row in rows}


def read_cell(text):
    loss, action = text.split("; ")
    return loss != "Nothing", {"returns": False, "waits": True}[action]


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    return compile_library(tmp_path_factory.mktemp("calendar"))


@pytest.mark.parametrize("row", read_table())
def test_a_failure_has_the_documented_result(tmp_path, library, row):
    (failure,) = (one for key, one in FAILURES.items() if row.startswith(key))
    count = len(failure.harms)
    with Trial(tmp_path, library, 1, servers=count, replicas=count,
               recovers=failure.recovers) as trial:
        trial.start()
        harms = zip(trial.cluster.servers, failure.harms, strict=True)
        fault = Fault({name: harm for name, harm in harms if harm})
        losing = set()
        for durability in DURABILITIES:  # each is the weakest in its turn
            loses, waits = read_table()[row][durability]
            if loses:
                losing.add(durability)
            trial.add_table(durability, durability=durability)
            outcome = trial.run(fault)
            assert outcome.reported == losing
            assert outcome.needed_operator == waits
