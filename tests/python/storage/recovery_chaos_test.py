"""Hosts lose power, volumes and dates at random while clients push.

PARAMO_CHAOS_SEEDS is a seed or FIRST-LAST. A seed fixes the cluster and its
faults, but not the scheduling of processes. Without it, each kind of fault
occurs once. PARAMO_CHAOS_FILE_SYSTEM is ext4 or xfs.
"""

import os
import random

import pytest
from recovery_hosts import Harm
from recovery_trial import DAY, DURABILITIES, Fault, Trial
from support.calendars import compile_library

import paramo

SEEDS = [int(s) for s in os.environ.get("PARAMO_CHAOS_SEEDS", "1").split("-")]
FILE_SYSTEM = os.environ.get("PARAMO_CHAOS_FILE_SYSTEM", "ext4")
KINDS = ["CRASH", "REMOUNT", "POWER_LOSS", "OLDER", "mixed", "date"]
ROUNDS = 3 if "PARAMO_CHAOS_SEEDS" in os.environ else 1
# The weakest table decides how a server restarts, so the tables vary too.
# Seed 1 has all durabilities, and twelve seeds in a row have every shape.
SHAPES = [  # replicas, the weakest durability, --recover-after-power-loss
    (2, "synced", False), (2, "replicated", False), (2, "logged", True),
    (3, "replicated", True), (2, "logged", False), (2, "replicated", True),
    (1, "replicated", False), (2, "synced", True), (3, "logged", False),
    (1, "synced", False), (3, "synced", False), (1, "logged", True),
]

pytestmark = pytest.mark.in_memory  # only the images of the volumes


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    return compile_library(tmp_path_factory.mktemp("calendar"))


def choose_fault(rng, kind, servers):
    wrong_date = (rng.choice(["coordinator", *servers]),
                  rng.choice([-400, 400]) * DAY)
    if kind == "date":
        return Fault({}, wrong_date)
    victims = rng.sample(servers, rng.choice([1, 2, 3, 3]))
    choices = list(Harm)[1:] if kind == "mixed" else [Harm[kind]]
    harms = {name: rng.choice(choices) for name in sorted(victims)}
    # A coordinator that crashes forgets the positions that expose older copies.
    if Harm.OLDER not in harms.values() and rng.random() < 0.4:
        harms["coordinator"] = min(rng.choice(choices), Harm.POWER_LOSS)
    return Fault(harms, wrong_date if rng.random() < 0.15 else None)


@pytest.mark.parametrize("seed", range(SEEDS[0], SEEDS[-1] + 1))
def test_every_missing_push_is_allowed_and_reported(tmp_path, library, seed):
    replicas, weakest, recovers = SHAPES[seed % len(SHAPES)]
    print(f"seed {seed}: {FILE_SYSTEM}, {replicas=}, {weakest=}, {recovers=}")
    rng = random.Random(seed)
    with Trial(tmp_path, library, seed, servers=3, replicas=replicas,
               recovers=recovers, file_system=FILE_SYSTEM) as trial:
        trial.start()
        for durability in DURABILITIES[:DURABILITIES.index(weakest) + 1]:
            trial.add_table(durability, durability=durability)
        trial.add_table("expiring", durability="synced", expire_after=30 * DAY)
        for kind in rng.sample(KINDS * ROUNDS, len(KINDS) * ROUNDS):
            fault = choose_fault(rng, kind, trial.cluster.servers)
            print(fault, flush=True)
            trial.run(fault)
        pushes = sum(ledger.acknowledged for ledger in trial.ledgers)
        print(f"seed {seed}: {pushes} pushes, {dict(trial.counts)}")


def test_the_ledger_finds_lost_and_repeated_pushes(tmp_path, library):
    """Loses a push in the window that the guarantees leave for older copies."""
    with Trial(tmp_path, library, 1, servers=1, replicas=1) as trial:
        trial.start()
        trial.add_table("rows", durability="synced")
        cluster, (ledger,) = trial.cluster, trial.ledgers
        cluster.kill("coordinator")
        cluster.copy_directory("server-1")
        ledger.push()
        cluster.strike({"server-1": Harm.OLDER})
        cluster.start()
        with paramo.connect(cluster.address) as client:
            with pytest.raises(AssertionError, match=r"missing .*\[\(1, 0\)"):
                ledger.check(client)
            table = client.table("rows")
            for keys, values, _ in list(table.scan()):
                table.push(keys, -values)
            with pytest.raises(AssertionError, match="too often"):
                ledger.check(client)
