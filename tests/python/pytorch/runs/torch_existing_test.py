"""A sweep, a notebook and a launcher get the right model, or a refusal."""

import contextlib
import copy
import functools
import os
import subprocess
import sys
import threading
from concurrent import futures

import paramo
import pytest
from support.jobs import run_workers
from support.processes import PIPED, finish, started, torchrun

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from paramo.torch.run import attempts, heartbeat  # noqa: E402
from pytorch.fixtures import hashed_model  # noqa: E402
from pytorch.fixtures.placed_model import (  # noqa: E402
    BATCHES,
    PLACEMENTS,
    Trainer,
    assert_weights,
    attached,
    finished,
    released,
    shared,
)

pytest_plugins = ["pytorch.fixtures.placed_fixtures"]

TIMEOUT = 60
# Each rank trains its half of every batch, with all defaults of `distribute`.
LAUNCHED = """
import functools, os, sys, paramo.torch
from pytorch.fixtures.placed_model import BATCHES, Trainer
name, fails = sys.argv[1], os.environ["TORCHELASTIC_RESTART_COUNT"] in sys.argv
run = Trainer(functools.partial(paramo.torch.distribute, name=name, timeout=60))
with run.optimizer as optimizer:
    for ids in BATCHES[optimizer.steps :]:
        if fails and optimizer.steps == 3:
            optimizer.job.barrier("failing")
            raise ZeroDivisionError
        run.train([ids[int(os.environ["RANK"]) :: 2]])
    optimizer.job.barrier("done")
"""


def refused(remedy='existing="resume".*existing="reset"'):
    return pytest.raises(paramo.FailedPrecondition, match=remedy)


def fail(run, batches, error=ZeroDivisionError):
    with pytest.raises(error), run.optimizer:
        run.train(batches)
        raise error


@pytest.fixture
def together(start, address):
    """Runs `work(start)` on two workers, which have no label."""

    def together(work):
        def worker(cluster, _):
            options = {"cluster": cluster, "workers": 2, "timeout": TIMEOUT}
            return work(functools.partial(start, None, **options))

        attempts._has_closed.clear()  # as in new processes
        return run_workers(address, 2, worker)

    return together


@released
def test_a_refused_label_leaves_the_last_run_intact(start):
    fail(start("monday", None), BATCHES[:2])
    with refused():
        start("tuesday", None, seed=1)
    with (run := start("monday", None, seed=2)).optimizer:
        run.train(BATCHES[2:]).assert_has(BATCHES)


@released
@pytest.mark.parametrize("label", [None, "monday"])
def test_a_rerun_cell_needs_existing_or_its_label(start, label):
    earlier = start(label, None).train(BATCHES[:1])
    for other in None, "tuesday":
        with refused():
            start(other, None, seed=1)
    if label:
        with refused("abandon=True"):
            start("tuesday", "resume", seed=1)
    earlier.train(BATCHES[1:3])
    with (run := start(label, None if label else "resume", seed=2)).optimizer:
        run.train(BATCHES[3:]).assert_has(BATCHES)


def small_model():
    torch.manual_seed(0)
    return torch.nn.Sequential(torch.nn.Embedding(4, 2), torch.nn.Linear(2, 1))


def adagrad(model):
    return torch.optim.Adagrad(model.parameters(), 0.1)


def take_steps(model, optimizer):
    for _ in range(2):
        optimizer.zero_grad()
        model(torch.arange(3)).square().sum().backward()
        optimizer.step()
    return {key: x.clone() for key, x in model.state_dict().items()}


def test_a_second_start_does_not_undo_a_new_head(client, name):
    model = small_model()
    start = functools.partial(remote.distribute, cluster=client, name=name)
    take_steps(model, first := start(model, adagrad(model)))
    model[1] = torch.nn.Linear(2, 1)
    expected = model[1].weight.detach().clone()
    with refused(r"(?s)1\.weight.*close\(\)"):
        start(model, adagrad(model), existing="adapt")
    first.close()
    with pytest.raises(paramo.InvalidArgument, match="a new optimizer"):
        start(model, first, existing="adapt")
    with pytest.raises(paramo.InvalidArgument, match="is closed"):
        first.publish("store")
    with start(model, adagrad(model), existing="adapt"):
        torch.testing.assert_close(model[1].weight.detach(), expected)


def test_folds_may_reuse_one_module(client, name):
    expected = take_steps(model := small_model(), adagrad(model))
    model = small_model()
    for _ in range(3):
        model.load_state_dict(small_model().state_dict())
        with remote.distribute(
            model, adagrad(model), client, name=name, existing="reset"
        ) as optimizer:
            torch.testing.assert_close(take_steps(model, optimizer), expected)


@pytest.mark.parametrize("part", [slice(None), slice(1, None)])
def test_a_new_name_does_not_train_the_open_model(client, name, part):
    def weights(name):
        with remote.attach(model := small_model(), name, client):
            return copy.deepcopy(dict(model.state_dict()))

    model = small_model()
    start = functools.partial(remote.distribute, model, cluster=client)
    base = take_steps(model, first := start(adagrad(model), name=name))
    with pytest.raises(paramo.InvalidArgument, match=r"first call close\(\)"):
        start(adagrad(model[part]), name=f"{name}-tuned")
    first.close()
    with start(adagrad(model), name=f"{name}-tuned") as optimizer:
        tuned = take_steps(model, optimizer)
    torch.testing.assert_close(weights(name), base)
    torch.testing.assert_close(weights(f"{name}-tuned"), tuned)


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
@pytest.mark.parametrize("existing", ["reset", "adapt"])
def test_a_further_optimizers_name_discards_no_model(
    client, name, dense, existing
):
    model = small_model()
    start = functools.partial(remote.distribute, cluster=client, name=name)
    head = {"name": f"{name}-head", "existing": existing}
    with (
        start(model, adagrad(model[0])) as first,
        start(model, adagrad(model[1]), **head),
    ):
        trained = take_steps(model, first)
    with refused("another name="):
        start(model := small_model(), adagrad(model), dense=dense, **head)
    with remote.attach(model, name, client):
        torch.testing.assert_close(dict(model.state_dict()), trained)


@released
def test_a_name_is_text_of_1_to_128_bytes(start, name):
    for bad in "", 3, "x" * 129, "\N{EURO SIGN}" * 43:
        with pytest.raises(paramo.InvalidArgument, match="1 to 128 bytes"):
            start(None, name=bad)
    longest = name.replace(".", "-").ljust(128, "x")
    finished(start("monday", name=longest), BATCHES[:3])
    with (run := start("tuesday", name=longest, seed=1)).optimizer:
        assert_weights(run.train(BATCHES[3:]).model, BATCHES)


def test_an_optimizer_without_a_model_needs_existing(client, name):
    def wrap(_, plain, scheduler, **options):
        return remote.DistributedOptimizer(plain, client, name=name, **options)

    finished(Trainer(wrap), BATCHES[:3])
    with refused():
        Trainer(wrap, seed=1)
    run = Trainer(functools.partial(wrap, existing="resume"), seed=1)
    expected = Trainer().train(BATCHES).model.out.weight
    torch.testing.assert_close(
        finished(run, BATCHES[3:]).model.out.weight, expected
    )


@pytest.fixture
def as_processes(monkeypatch):
    """Makes each thread pass for a process of its own."""
    monkeypatch.setattr(heartbeat, "BEAT_SECONDS", 0.05)
    monkeypatch.setattr(
        heartbeat, "_process", lambda: str(threading.get_ident())
    )


@pytest.mark.parametrize("placement", ["servers"])
@pytest.mark.parametrize(
    ("label", "existing", "steps"),
    [
        (None, None, 0),
        (None, None, 2),
        (None, "reset", 2),
        (None, "resume", 2),
        ("sweep", "reset", 0),
        ("sweep", "reset", 2),
    ],
)
@pytest.mark.usefixtures("as_processes")
def test_parallel_trials_cannot_share_a_name(
    start, address, capfd, label, existing, steps
):
    def other_trial(cluster, _):
        with refused("name="):
            finished(start(label, existing, cluster=cluster), BATCHES[:1])

    with (run := start(label, existing)).optimizer:
        run.train(BATCHES[:steps])
        run_workers(address, 1, other_trial)
        run.train(BATCHES[steps:]).assert_has(BATCHES)
    assert "later steps" not in capfd.readouterr().err


@pytest.mark.parametrize("placement", ["servers"])
@pytest.mark.usefixtures("as_processes")
def test_a_lone_worker_does_not_train_from_an_outdated_start(start, address):
    finished(start(None), BATCHES[:2])
    with (late := start(None)).optimizer:
        run_workers(
            address,
            1,
            lambda x, _: finished(start(None, cluster=x), BATCHES[2:4]),
        )
        for _ in range(2):
            with refused("name="):
                late.train(BATCHES[2:3])
    with (run := start(None)).optimizer:
        run.train(BATCHES[4:]).assert_has(BATCHES)


@pytest.mark.parametrize("placement", ["job"])
@pytest.mark.usefixtures("as_processes")
def test_a_lone_worker_waits_its_turn_after_a_job(start, address, name):
    def alone(cluster, _):
        options = {"cluster": cluster, "name": name, "existing": "resume"}
        run = Trainer(functools.partial(remote.distribute, **options))
        return finished(run, BATCHES[3:]).assert_has(BATCHES)

    with (run := start(None)).optimizer:
        run.train(BATCHES[:2])
        with refused("workers="):
            run_workers(address, 1, alone)
        run.train(BATCHES[2:3])
    run_workers(address, 1, alone)


def test_a_restart_knows_that_a_local_process_has_exited():
    own = heartbeat._process()
    with subprocess.Popen(["true"]) as child:
        ended = own.replace(str(os.getpid()), str(child.pid), 1)
    assert heartbeat._has_exited(ended) and not heartbeat._has_exited(own)
    assert not heartbeat._has_exited(f"{ended}-other")


def test_folds_share_a_named_table_only_on_request(client, name):
    def fold(number, **options):
        model = f"{name}-{number}"
        with hashed_model.start(client, model, name, **options) as run:
            return run.train(0).outputs()

    first = fold(0)
    with refused():
        fold(1)
    torch.testing.assert_close(fold(1, existing="reset"), first)
    assert not fold(2, existing="resume").allclose(first)


@pytest.mark.parametrize("placement", ["servers"])
def test_a_model_that_trains_before_the_first_step_is_refused(start, address):
    finished(start(None, None), [])
    with pytest.warns(match="never trained"):
        late = start(None, None, seed=1)
    run_workers(
        address, 1, lambda x, _: finished(start(None, cluster=x), BATCHES[:1])
    )
    with refused(), late.optimizer:
        late.train(BATCHES[:1])


@pytest.mark.parametrize("placement", ["servers"])
@pytest.mark.parametrize("ending", [None, ZeroDivisionError])
def test_a_fast_worker_does_not_join_its_peers_last_trial(
    together, monkeypatch, ending
):
    """One worker ends a trial only once its peer has begun the next."""

    def note_start(*arguments):
        has_begun.set()
        end_last_job(*arguments)

    def work(start):
        is_slow = meeting.wait()
        for seed in range(2):
            run = start("reset", seed)
            with contextlib.suppress(ZeroDivisionError), run.optimizer:
                run.train(BATCHES[:2]).assert_has(BATCHES[:2], seed=seed)
                has_begun.clear()
                meeting.wait()
                assert not is_slow or seed or has_begun.wait(TIMEOUT)
                if ending:
                    raise ending

    meeting = threading.Barrier(2, timeout=TIMEOUT)
    has_begun = threading.Event()
    end_last_job = attempts.Attempt.end_last_job
    monkeypatch.setattr(attempts.Attempt, "end_last_job", note_start)
    together(work)


@shared
@pytest.mark.parametrize("error", [ZeroDivisionError, KeyboardInterrupt])
def test_a_reset_resets_after_a_failed_run(together, error):
    def first(start):
        fail(start("reset"), BATCHES[:2], error)

    def second(start):
        with (run := start("reset", seed=1)).optimizer:
            run.train(BATCHES).assert_has(BATCHES, seed=1)

    together(first)
    together(second)


@pytest.mark.parametrize("placement", ["job"])
def test_after_a_preemption_the_workers_must_say_what_they_mean(together):
    def refuse(existing, remedy, start):
        with refused(remedy):
            start(existing, seed=1)

    def resume(start):
        with (run := start("resume", seed=1)).optimizer:
            meeting.wait()
            run.assert_has(BATCHES[:2])

    def preempt(start):
        with pytest.raises(SystemExit), (run := start("reset")).optimizer:
            run.train(BATCHES[:2]).assert_has(BATCHES[:2])
            meeting.wait()
            raise SystemExit(143)

    meeting = threading.Barrier(2, timeout=TIMEOUT)
    together(preempt)
    together(functools.partial(refuse, "reset", 'run=.*existing="resume"'))
    together(functools.partial(refuse, None, 'existing="resume"'))
    together(resume)


@pytest.mark.parametrize("placement", ["job"])
@pytest.mark.parametrize("existing", [None, "reset"])
@pytest.mark.filterwarnings("ignore:.*its job or group is still running")
def test_a_replacement_joins_its_live_peer(start, together, address, existing):
    def replace(cluster, _):
        options = {"cluster": cluster, "workers": 2, "timeout": TIMEOUT}
        with (run := start(None, existing, seed=1, **options)).optimizer:
            return run.optimizer.steps

    def work(start):
        run = start(existing).train(BATCHES[:2])
        if meeting.wait():
            fail(run, [])
            return meeting.wait()
        with run.optimizer, futures.ThreadPoolExecutor(1) as pool:
            meeting.wait()
            replacement = pool.submit(run_workers, address, 1, replace)
            steps = 0
            while not futures.wait([replacement], 0.05).done:
                run.train(BATCHES[:1])
                steps += 1
            assert replacement.result() >= [2]
            assert_weights(run.model, [*BATCHES[:2], *[BATCHES[0]] * steps])

    meeting = threading.Barrier(2, timeout=TIMEOUT)
    together(work)


@released
def test_the_launchers_workers_train_together(
    placement, address, name, monkeypatch
):
    def work(cluster, number):
        wrap = functools.partial(PLACEMENTS[placement], cluster=cluster)
        with (run := Trainer(functools.partial(wrap, name=name))).optimizer:
            run.train(BATCHES[:, number::2]).assert_has(BATCHES)

    monkeypatch.setenv("WORLD_SIZE", "2")
    run_workers(address, 2, work)


@released
def test_a_launched_worker_may_train_alone(start, monkeypatch):
    monkeypatch.setenv("WORLD_SIZE", "2")
    with (run := start(None, workers=1)).optimizer:
        run.train(run.optimizer.batches(BATCHES)).assert_has(BATCHES)


def test_torchrun_restarts_a_run_but_does_not_repeat_it(
    address, client, name, tmp_path, monkeypatch
):
    def launch(*failing_attempts, status):
        options = "--standalone", "--nproc-per-node=2", "--max-restarts=1"
        command = torchrun(*options, script, name, *failing_attempts)
        with started(command, **PIPED) as process:
            return finish(process, status)[1]

    monkeypatch.setenv("PARAMO_ADDRESS", address)
    (script := tmp_path / "train.py").write_text(LAUNCHED)
    launch("0", status=0)
    assert 'existing="resume"' in launch(status=1)
    assert_weights(attached(client, name), BATCHES)


@pytest.fixture
def relaunch(monkeypatch):
    """Makes the next start that of a new process of this attempt."""

    def relaunch(attempt):
        monkeypatch.setenv("SLURM_JOB_ID", "7")
        monkeypatch.setenv("SLURM_RESTART_COUNT", str(attempt))
        monkeypatch.setattr(attempts, "_has_closed", {})

    return relaunch


@pytest.mark.parametrize("placement", ["servers", "job"])
def test_the_restart_of_a_refused_start_is_refused(start, relaunch):
    relaunch(0)
    fail(start(None, None), BATCHES[:2])
    for attempt in range(2):  # another launch with the same id
        relaunch(attempt)
        with refused():
            start(None, None, seed=1)


@pytest.mark.parametrize("placement", ["servers", "job"])
def test_a_restarted_sweep_does_not_resume_a_later_trial(start, relaunch):
    relaunch(0)
    finished(start(None, "reset"), BATCHES[:2])
    fail(start(None, "reset", seed=1), BATCHES[:2])
    relaunch(1)
    with (run := start(None, "reset")).optimizer:
        run.train(BATCHES).assert_has(BATCHES)


@pytest.mark.parametrize("placement", ["servers", "job"])
def test_a_requeue_under_torchrun_continues(start, relaunch, monkeypatch):
    monkeypatch.setenv("TORCHELASTIC_RUN_ID", "first agent")
    relaunch(0)
    fail(start(None, "reset"), BATCHES[:2])
    monkeypatch.setenv("TORCHELASTIC_RUN_ID", "second agent")
    relaunch(1)
    with pytest.warns(match="the launcher has restarted it"):
        run = start(None, "reset", seed=1)
    with run.optimizer:
        run.train(BATCHES[2:]).assert_has(BATCHES)


@pytest.mark.parametrize("placement", ["servers"])
def test_a_requeued_script_gives_no_fold_the_model_of_another(
    start, relaunch, monkeypatch
):
    relaunch(0)
    monkeypatch.setattr(sys, "argv", ["train.py", "--fold=1"])
    fail(start(None, "reset", seed=1), BATCHES[:2])
    relaunch(1)
    monkeypatch.setattr(sys, "argv", ["train.py", "--fold=0"])
    with (run := start(None, "reset")).optimizer:
        run.train(BATCHES).assert_has(BATCHES)


@pytest.mark.parametrize("placement", ["servers"])
def test_folds_with_one_command_line_stay_apart_after_a_requeue(
    start, relaunch
):
    relaunch(0)
    finished(start(None, "reset"), BATCHES[:2])
    relaunch(0)  # the script's next program
    fail(start(None, "reset", seed=1), BATCHES[:2])
    relaunch(1)
    with (run := start(None, "reset")).optimizer:
        run.train(BATCHES).assert_has(BATCHES)


@pytest.mark.parametrize("placement", ["servers", "replicate"])
def test_a_world_size_that_the_process_group_contradicts_is_refused(
    start, monkeypatch, request
):
    monkeypatch.setenv("WORLD_SIZE", "2")
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    store = torch.distributed.HashStore()
    torch.distributed.init_process_group(
        "gloo", store=store, rank=0, world_size=1
    )
    request.addfinalizer(torch.distributed.destroy_process_group)
    with pytest.raises(paramo.InvalidArgument, match="pass workers=1"):
        start(None)
    with (run := start(None, workers=1)).optimizer:
        run.train(BATCHES).assert_has(BATCHES)


@released
def test_the_original_optimizer_refuses_to_step(wrap):
    def forgetful(model, plain, scheduler):
        stack.enter_context(wrap(model, plain))
        return plain

    with contextlib.ExitStack() as stack:
        run = Trainer(forgetful)
        with pytest.raises(paramo.InvalidArgument, match="was wrapped"):
            run.train(BATCHES[:1])


def test_the_original_optimizer_of_dense_layers_works_after_close(client, name):
    model = torch.nn.Linear(1, 1)
    plain = torch.optim.SGD(model.parameters(), 1)
    model(torch.ones(1)).sum().backward()
    with remote.distribute(model, plain, client, name=name):
        for method in plain.step, plain.state_dict:
            with pytest.raises(paramo.InvalidArgument, match="has returned"):
                method()
    expected = model.bias.detach() - 1
    plain.step()
    torch.testing.assert_close(model.bias.detach(), expected)
