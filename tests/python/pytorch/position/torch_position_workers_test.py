"""Workers share one position through restarts, copies and rollbacks."""

import collections
import dataclasses
import itertools
import subprocess
import sys

import numpy as np
import pytest
from support import young_cluster
from support.combinations import covering
from support.processes import TORCH_PYTHON, spawn
from support.waiting import wait_until

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

import position_runs  # noqa: E402
from pytorch.fixtures.count_model import PLACEMENTS, WAIT, Program  # noqa: E402
from position_runs import Stopped, numbers, plain_model, step  # noqa: E402
from support.replicas import in_threads  # noqa: E402

from paramo.internal import Link  # noqa: E402
from paramo.torch import Sampler  # noqa: E402
from paramo.torch.data.order import Order  # noqa: E402
from paramo.torch.servers.saves import Saves  # noqa: E402

pytestmark, client = position_runs.MARKS, position_runs.client
young_clusters, address, cluster = young_cluster.FIXTURES


KINDS = ("bsp", "hybrid", "replicate")


def program_of(placement, **fields):
    fields = {"examples": 50, "lease": 60, **fields}
    return Program(f"p{next(numbers)}", placement, **fields)


def run(address, program, steps=None, **options):
    """Returns each worker's steps. They raise an error after `steps`."""

    def work(cluster, _):
        def note(batches):
            if len(taken) == steps:
                raise Stopped
            taken.append(torch.cat(batches).tolist())

        taken = []
        model, optimizer = program.open(cluster, **options)
        rank = getattr(optimizer, "job", optimizer).rank
        try:
            with optimizer:
                program.train(model, optimizer, note)
        except Stopped:
            pass
        return rank, taken

    return [x for _, x in sorted(in_threads(address, program.workers, work))]


def order_of(program, epoch=0):
    positions = np.arange(program.examples, dtype=np.uint64)
    return Order(program.examples, 0, epoch).examples(positions).tolist()


def interleaved(workers):
    steps = itertools.zip_longest(*workers, fillvalue=[])
    return [x for step in steps for batch in step for x in batch]


@covering(placement=PLACEMENTS, source=["sampler", "stream"])
def test_three_workers_train_each_example_once(
    address, client, placement, source
):
    epochs = 1 + (source == "sampler")
    program = program_of(
        placement,
        source=source,
        workers=3,
        epochs=epochs,
        staleness=1,
        accumulate=2,
    )
    taken = collections.Counter(interleaved(run(address, program)))
    assert taken == dict.fromkeys(range(50), epochs)
    assert (program.counts(client) == epochs).all()


@pytest.mark.parametrize("placement", KINDS)
def test_any_number_of_workers_continues_one_order(
    address, client, placement, monkeypatch
):
    """The second run goes three steps beyond the end of its first lanes."""
    monkeypatch.setattr("paramo.torch.data.sampler._LANE_BATCHES", 32)
    program, taken = program_of(placement, examples=300), []
    runs = (1, 3, 5), (2, 1, 35), (3, 40, 1), (2, 40, None)
    for workers, batch, steps in runs:
        program = dataclasses.replace(program, workers=workers, batch=batch)
        taken += interleaved(run(address, program, steps))
    assert taken == order_of(program)
    assert (program.counts(client) == 1).all()


def test_the_data_of_a_worker_that_the_job_has_forgotten_is_taken_over(
    address, client
):
    program = program_of("bsp", workers=1)
    taken = interleaved(run(address, program, 3))
    for _ in range(3):  # these workers fail before they take a batch
        with paramo.connect(address) as cluster:
            optimizer = program.open(cluster)[1]
            with pytest.raises(Stopped), optimizer:
                job = optimizer.job
                assert job.rank == 0
                raise Stopped
    wait_until(lambda: len(Link(client).sessions(job.name)) == 2)
    taken += interleaved(run(address, program))
    assert taken == order_of(program)
    assert (program.counts(client) == 1).all()


@pytest.mark.parametrize("placement", KINDS)
def test_a_copy_and_a_rollback_have_their_own_position(
    address, client, placement, tmp_path
):
    program = program_of(placement, source="stream", staleness=2, examples=29)
    run(address, program, 4)
    before = program.counts(client)
    client.snapshot("early", tmp_path, models=[program.name])
    copy = dataclasses.replace(program, name=f"{program.name}-copy", workers=2)
    client.models.copy(program.name, copy.name)
    for each in program, copy:
        assert len(interleaved(run(address, each))) == 29 - 12
        assert (each.counts(client) == 1).all()
    paramo.torch.continue_run(program.name, client)
    client.restore("early", tmp_path, overwrite=True)
    assert program.counts(client).equal(before)
    run(address, program)
    assert (program.counts(client) == 1).all()


def test_a_copy_never_fences_the_workers_of_its_source(address, client):
    program = program_of("async")
    copy = dataclasses.replace(program, name=f"{program.name}-copy")
    model, optimizer = program.open(client)

    def train_a_copy(_):
        if optimizer.steps == 3:
            client.models.copy(program.name, copy.name)
            assert len(interleaved(run(address, copy))) == 50 - 9

    with optimizer:
        program.train(model, optimizer, train_a_copy)
    for each in program, copy:
        assert (each.counts(client) == 1).all()


def test_average_gradients_works_beside_a_worker_without_a_batch(
    address, client
):
    program = program_of("bsp", workers=3, averages=True, examples=20, epochs=2)
    run(address, program)
    assert (program.counts(client) == 2).all()


@pytest.mark.parametrize("every", [1, 5])
def test_a_worker_that_sits_out_keeps_the_schedule(address, every):
    """An epoch has 9 batches, so one worker misses its last step."""

    def work(cluster, _):
        model = torch.nn.Embedding(36, 1)
        plain = torch.optim.SGD(model.parameters(), 1)
        scheduler = torch.optim.lr_scheduler.ExponentialLR(plain, 0.5)
        options = {"sync": paramo.BSP(), "workers": 2, "timeout": WAIT}
        options |= {"name": f"schedule{every}", "scheduler": scheduler}
        with paramo.torch.distribute(model, plain, cluster, **options) as run:
            while run.epoch < 3:
                for ids in run.batches(Sampler(36, 4)):
                    step(model, run, ids)
                    if run.steps % every == 0:
                        scheduler.step()
            return run.steps, run.param_groups[0]["lr"]

    assert in_threads(address, 2, work) == [(15, 0.5 ** (15 // every))] * 2


def test_a_copy_between_two_saves_has_the_step_of_its_position(address, client):
    model, optimizer = plain_model(client, "unsaved")
    with optimizer, paramo.connect(address, deadline=WAIT) as other:
        for ids in itertools.islice(optimizer.batches(Sampler(50, 5)), 3):
            step(model, optimizer, ids)
        other.models.copy("unsaved", "unsaved-copy")
    with plain_model(client, "unsaved-copy")[1] as optimizer:
        assert (optimizer.steps, optimizer.position()["examples"]) == (3, 15)


UNCLOSED_EPOCH = """
import os, sys, paramo.torch, torch
model = torch.nn.Embedding(40, 1)
run = paramo.torch.distribute(
    model, torch.optim.SGD(model.parameters(), 1), paramo.connect(sys.argv[1]),
    sync=paramo.BSP(), workers=2, name="unclosed", existing="resume")
first = run.steps
for ids in run.batches(paramo.torch.Sampler(40, 4)):
    model(torch.tensor(ids)).sum().backward()
    run.step()
print(first, run.steps, flush=True)
run.job.barrier("end")
os._exit(0)
"""


def test_the_end_of_an_epoch_adds_no_steps_to_a_resumed_run(address, client):
    def has_expired():
        return not any(x.is_live for x in Link(client).sessions("unclosed-job"))

    command = [*TORCH_PYTHON, "-c", UNCLOSED_EPOCH, address]
    for expected in (b"0 5\n", b"5 10\n"):
        # Beside a live member, a worker would train without awaiting its peer.
        wait_until(has_expired, period=0.1)
        workers = [spawn(command, stdout=subprocess.PIPE) for _ in range(2)]
        assert [x.communicate()[0] for x in workers] == [expected] * 2


def test_empty_rounds_are_no_steps_even_if_their_save_is_lost(
    address, monkeypatch
):
    def work(cluster, _):
        options = {"sync": paramo.BSP(), "workers": 2}
        model, optimizer = plain_model(cluster, "idle", **options)
        first = optimizer.steps
        for ids in optimizer.batches(Sampler(50, 10)):
            step(model, optimizer, ids)
        optimizer.job.barrier(f"end{optimizer.epoch}")
        position_runs.kill(optimizer)
        return first, optimizer.steps

    # As if the workers were killed before that save, and lost their host.
    monkeypatch.setattr(Saves, "save_clock", lambda _: None)
    assert in_threads(address, 2, work) == [(0, 3)] * 2
    assert in_threads(address, 2, work) == [(3, 6)] * 2


def test_a_restart_with_other_workers_waits_for_the_old_lease(address):
    code = (
        "import os, paramo, sys\n"
        "job = paramo.connect(sys.argv[1]).job(\n"
        "    'shrunk', sync=paramo.Async(), workers=2, lease=3).__enter__()\n"
        "job.rank\n"
        "os._exit(0)"
    )
    subprocess.run([sys.executable, "-c", code, address], check=True)
    with (
        paramo.connect(address, timeout=WAIT, deadline=WAIT) as cluster,
        cluster.job("shrunk", sync=paramo.Async(), lease=30),
    ):
        model, optimizer = plain_model(cluster, "shrunk")
        with optimizer:
            for ids in optimizer.batches(Sampler(50, 25)):
                step(model, optimizer, ids)
            assert model(torch.arange(50)).eq(1).all()
