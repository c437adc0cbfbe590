"""What a start takes, for every combination of its facts.

A run must train like a plain model that starts from the expected sources, and
its notice must name the same sources.
"""

import contextlib
import copy
import functools
import itertools
import pickle
import re
import threading

import pytest
from pytorch.runs import start_cases
from support.combinations import choose_pairs
from support.jobs import cli, run_workers
from support.local_cluster import PatientCluster
from support.waiting import wait_until

import paramo

torch = pytest.importorskip("torch")
from support.replicas import die  # noqa: E402
from torch import nn  # noqa: E402

import paramo.torch as remote  # noqa: E402

pytestmark = pytest.mark.filterwarnings(
    "ignore::paramo.torch.DifferenceWarning",
    # PyTorch 2.16 warns when a plain optimizer loads a state with integers.
    "ignore:Optimizer.load_state_dict currently casts",
)
WRAPPERS = {
    "servers": remote.distribute,
    "job": functools.partial(remote.distribute, sync=paramo.BSP()),
    "hybrid": functools.partial(remote.distribute, dense="allreduce"),
    "replicate": functools.partial(remote.replicate, checkpoint_steps=200),
    "external": functools.partial(remote.distribute, dense="external"),
}
BATCHES, IDS = 3, torch.arange(2)
FILE_RATE, CLUSTER_RATE, SCRIPT_RATE = 0.1, 0.2, 0.3
STARTS_PER_CLUSTER = 25
CASES = start_cases.all_cases()


class Script:
    """A table and a dense layer, whose first values depend on the rate. With a
    store, the table is a `paramo.torch.Embedding`, whose rows start at 1."""

    def __init__(self, rate, store=None, **table):
        self.model = nn.Sequential(nn.Embedding(2, 2), nn.Linear(2, 1, False))
        self.model[0].weight.data.fill_(1 if store else 1 + rate)
        self.model[1].weight.data.fill_(rate)
        if store and table:
            table |= {"snapshots": store, "init": paramo.Constant(1)}
            self.model[0] = remote.Embedding(2, 2, **table)
        self.optimizer = torch.optim.Adagrad(self.model.parameters(), rate)

    def start(self, placement, cluster, name, **options):
        given = self.model, self.optimizer, cluster
        self.optimizer = WRAPPERS[placement](*given, name=name, **options)
        return self.optimizer

    def batches(self):
        sampler = remote.Sampler(BATCHES, 1, shuffle=False)
        while self.optimizer.epoch < 1:
            yield from (x for [x] in self.optimizer.batches(sampler))

    def train(self, batch):
        self.optimizer.zero_grad()
        (self.model(IDS)[:, 0] - IDS - batch - 3).square().mean().backward()
        self.optimizer.step()
        return batch

    def train_first_run(self, batches):
        """Returns the checkpoint between its two steps."""
        self.train(next(batches))
        saved = self.save()
        self.optimizer.param_groups[0]["lr"] = CLUSTER_RATE
        self.train(next(batches))
        return saved

    def save(self):
        parts = {"model": self.model, "optimizer": self.optimizer}
        return copy.deepcopy({k: x.state_dict() for k, x in parts.items()})

    def load(self, saved, is_loaded=lambda part: True):
        for part in filter(is_loaded, saved):
            getattr(self, part).load_state_dict(copy.deepcopy(saved[part]))

    @torch.no_grad()
    def weights(self):
        return torch.cat([self.model[0](IDS), self.model[1].weight])


@functools.cache
def plain_result(letters, is_trained, has_store):
    """Returns the batches, the rate and the last weights of plain PyTorch."""
    first, script = Script(FILE_RATE, has_store), Script(SCRIPT_RATE, has_store)
    untrained, own = first.save(), script.save()
    states = {"S": script.save(), "F": first.train_first_run(iter([0, 1]))}
    states["C"] = first.save() if is_trained else untrained
    for index, key in enumerate(own["model"]):
        own["model"][key] = states[letters[index]]["model"][key]
        moments = states[letters[2 + index]]["optimizer"]["state"]
        own["optimizer"]["state"][index] = moments[index]
    groups = states[letters[5]]["optimizer"]["param_groups"]
    own["optimizer"]["param_groups"] = groups
    script.load(own)
    skipped = {"S": 0, "F": 1, "C": 2 * is_trained}[letters[4]]
    trained = list(map(script.train, range(skipped, BATCHES)))
    return trained, groups[0]["lr"], script.weights()


def read_notice(text, case):
    """Returns the letters of the sources that a notice names, and its rate."""

    def letter(words):
        if "the module" in words:  # "as the script has built or loaded it"
            return "F" if case.loads_at("before", "model") else "S"
        if re.search("checkpoint|the optimizer", words):
            return "F"
        assert re.search("cluster|new|beginning|script", words), words
        return "C" if "cluster" in words else "S"

    def both(words):
        parts = words.split("; the dense layers'")
        return letter(parts[0]) + letter(parts[-1])

    assert len(re.findall("starts at step|resumes the cluster", text)) <= 1
    if not (rate := re.search(r"learning rate(?: is|:) ([\d.]+), (.*)", text)):
        assert case.stored == "absent"
        return both("the module") + "SSSS", SCRIPT_RATE
    if "resumes the cluster's weights, moments and position" in text:
        letters = "CCCCC"
    elif re.search("the cluster's weights and moments.*the beginning", text):
        letters = "CCCCS"
    else:
        said = dict(re.findall(r"  (\w+): (.*)", text))
        letters = both(said["weights"]) + both(said["moments"])
        letters += letter(said["position"])
    return letters + letter(rate[2]), float(rate[1])


class Bench:
    """Runs the cases. It replaces its cluster regularly, because each model
    makes the later starts slower."""

    def __init__(self, faults, folder):
        self._faults, self._folder = faults, folder
        self.stack, self._starts = contextlib.ExitStack(), itertools.count()
        self._open, self._other_files = contextlib.ExitStack(), {}
        self._unchanged = {}

    def next_model(self):
        """Returns a new name. `used` is then a connection to its cluster."""
        self._open.close()
        self._unchanged.clear()
        if (number := next(self._starts)) % STARTS_PER_CLUSTER == 0:
            self.stack.close()
            local = PatientCluster(servers=1, shards=1, faults=self._faults)
            self.address = self.stack.enter_context(local).address
            self.stack.enter_context(self._open)
        self.used = self._open.enter_context(paramo.connect(self.address))
        return f"m{number}"

    def script(self, case, rate, cluster, name):
        store = self._folder / name if case.rows == "snapshots" else None
        return Script(rate, store, cluster=cluster, name=f"{name}-rows")

    def model_for(self, case):
        """A refused start changes nothing, so the next case takes its model."""
        key = *case[:3], case.rows
        model = self._unchanged.pop(key, None) or self.prepare(case)
        message = start_cases.refusal(case)
        if message and "dense layers" not in message:  # only the step fails
            self._unchanged[key] = model
        return model

    def prepare(self, case):
        """Stores the case's model. Returns its name, and the checkpoint."""
        key = case.placement, case.rows
        if not (case.is_trained or key in self._other_files):
            other = case._replace(stored="finished", label="new")
            self._other_files[key] = self.prepare(other)[1]
        name, saved = self.next_model(), self._other_files.get(key)
        if case.stored == "absent":
            return name, saved
        script = self.script(case, FILE_RATE, self.used, name)
        label = None if case.label == "unlabelled" else "same"
        run = script.start(case.placement, self.used, name, run=label)
        batches = contextlib.closing(script.batches())
        with contextlib.suppress(ZeroDivisionError), run, batches as batches:
            if case.is_trained:
                saved = script.train_first_run(batches)
            elif case.placement == "replicate":
                run.checkpoint()
            if case.stored != "finished":
                raise ZeroDivisionError
        return name, saved

    def observe(self, case, name, saved):
        """Returns the same results as `plain_result`."""
        with contextlib.ExitStack() as stack:
            cluster = self.used
            if case.connection == "fresh":
                cluster = stack.enter_context(paramo.connect(self.address))
            script = self.script(case, SCRIPT_RATE, cluster, name)
            script.load(saved, functools.partial(case.loads_at, "before"))
            label = None if case.label == "unlabelled" else case.label
            options = {"run": label, "existing": case.existing}
            with script.start(case.placement, cluster, name, **options) as run:
                script.load(saved, functools.partial(case.loads_at, "after"))
                trained = list(map(script.train, script.batches()))
                return trained, run.param_groups[0]["lr"], script.weights()


@pytest.fixture(scope="module")
def bench(local_faults, tmp_path_factory):
    made = Bench(local_faults, tmp_path_factory.mktemp("rows"))
    with made.stack:
        yield made


def name_of(case):
    return "-".join(map(str, case))


def check(bench, capsys, case):
    name, saved = bench.model_for(case)
    capsys.readouterr()
    if message := start_cases.refusal(case):
        with pytest.raises((paramo.ParamoError, remote.RunFinished)) as raised:
            bench.observe(case, name, saved)
        assert message in f"{raised.value}{capsys.readouterr().err}"
        return
    found, letters = bench.observe(case, name, saved), start_cases.sources(case)
    if case.placement == "replicate":  # its embedding is a dense layer
        letters = 2 * letters[1] + 2 * letters[3] + letters[4:]
    expected = plain_result(letters, case.is_trained, case.rows == "snapshots")
    assert read_notice(capsys.readouterr().err, case) == (letters, expected[1])
    assert found[:2] == expected[:2]
    torch.testing.assert_close(found[2], expected[2])


def covering_cases():
    """Has every pair of facts in a start that trains, and every refusal.
    torch_plan_test.py checks the plans of the other cases."""
    chosen = choose_pairs(x for x in CASES if not start_cases.refusal(x))
    refused = {text: x for x in CASES if (text := start_cases.refusal(x))}
    return [*chosen, *refused.values()]


@pytest.mark.parametrize("case", covering_cases(), ids=name_of)
def test_a_start_takes_what_it_says(bench, capsys, case):
    check(bench, capsys, case)


@pytest.mark.parametrize(
    "case", sorted(CASES, key=lambda x: x.rows), ids=name_of
)
def soak_every_start_takes_what_it_says(bench, capsys, case):
    check(bench, capsys, case)


@pytest.mark.parametrize("first_batch", [0, 1])
def test_a_retry_on_one_connection_goes_back_to_its_checkpoint(
    bench, first_batch
):
    name, script, saved = bench.next_model(), Script(FILE_RATE), []
    with contextlib.suppress(ZeroDivisionError):
        with script.start("servers", bench.used, name, run="a"):
            saved += script.save(), script.train_first_run(script.batches())
            raise ZeroDivisionError
    script, plain = Script(SCRIPT_RATE), Script(FILE_RATE)
    with script.start("servers", bench.used, name, run="a"):
        script.load(saved[first_batch])
        trained = list(map(script.train, script.batches()))
    assert trained == list(map(plain.train, range(BATCHES)))[first_batch:]
    torch.testing.assert_close(script.weights(), plain.weights())


@pytest.mark.parametrize("has_own_job", [False, True])
def test_two_workers_retry_from_their_checkpoint(bench, has_own_job):
    name, between = bench.next_model(), threading.Barrier(2, timeout=60)
    options = {"sync": paramo.BSP(), "workers": 2, "timeout": 60}

    def attempt(cluster, saved):
        script, trained = Script(FILE_RATE), []
        given = {} if has_own_job else options
        run = script.start("servers", cluster, name, existing="resume", **given)
        with contextlib.suppress(ZeroDivisionError), run:
            script.load(saved)
            for [batch] in run.batches(remote.Sampler(8, 1, shuffle=False)):
                trained.append(script.train(batch))
                saved = saved or script.save()
                if batch >= 4:
                    raise ZeroDivisionError
        between.wait()
        return trained, saved

    def work(cluster, _):
        with contextlib.ExitStack() as stack:
            if has_own_job:
                stack.enter_context(cluster.job(name, **options))
            return attempt(cluster, attempt(cluster, {})[1])[0]

    first, second = run_workers(bench.address, 2, work)
    assert sorted(first + second) == [2, 3, 4, 5]


@pytest.mark.parametrize("placement", ["servers", "hybrid"])
def test_a_run_with_nothing_to_train_says_why_and_its_remedy_works(
    bench, capsys, recwarn, placement
):
    def train(label, saved):
        script, options = Script(FILE_RATE), {"run": label, "existing": "reset"}
        with script.start(placement, bench.used, name, **options):
            script.load(saved)
            return list(map(script.train, script.batches())), script.save()

    name = bench.next_model()
    trained, saved = train("monday", {})
    assert train("tuesday", saved)[0] == []
    said = capsys.readouterr().err + "".join(str(x.message) for x in recwarn)
    assert "this new run skips the data that the checkpoint has trained" in said
    assert "The checkpoint's position is already at the end of epoch 0" in said
    del saved["optimizer"]["param_groups"][0]["paramo_position"]
    assert train("tuesday", saved)[0] == trained


def test_a_load_into_an_untrained_model_keeps_its_dense_weights(bench, capsys):
    case = CASES[0]._replace(stored="untrained", loads="model", when="after")
    check(bench, capsys, case)


@pytest.mark.parametrize("loads_optimizer", [False, True])
def test_the_notice_explains_a_load_that_loses_training(
    bench, capsys, loads_optimizer
):
    name, saved = bench.prepare(CASES[0]._replace(stored="unfinished"))
    saved["optimizer"]["param_groups"][0]["lr"] = 0.0
    script = Script(SCRIPT_RATE)
    scheduler = torch.optim.lr_scheduler.StepLR(script.optimizer, 1)
    options = {"existing": "resume", "scheduler": scheduler}
    with script.start("servers", bench.used, name, **options):
        script.load(saved, lambda part: loads_optimizer or part == "model")
    said = capsys.readouterr().err
    assert ("does not repeat those batches" in said) != loads_optimizer
    assert ("a rate of 0" in said) == loads_optimizer
    assert ("load the scheduler's state too" in said) == loads_optimizer


def test_the_notice_does_not_ask_for_a_scheduler_that_is_loaded(bench, capsys):
    name, saved = bench.prepare(CASES[0]._replace(stored="unfinished"))
    script = Script(SCRIPT_RATE)
    scheduler = torch.optim.lr_scheduler.StepLR(script.optimizer, 1)
    options = {"existing": "resume", "scheduler": scheduler}
    with script.start("servers", bench.used, name, **options):
        script.load(saved)
        scheduler.load_state_dict(copy.deepcopy(scheduler.state_dict()))
    said = capsys.readouterr().err
    assert "from the checkpoint" in said and "scheduler" not in said


def test_a_plain_resume_prints_one_line(bench, capsys):
    name = bench.next_model()
    for batch in range(2):
        script = Script(FILE_RATE)
        scheduler = torch.optim.lr_scheduler.StepLR(script.optimizer, 1, 0.5)
        options = {"existing": "resume", "scheduler": scheduler}
        capsys.readouterr()
        with script.start("servers", bench.used, name, **options):
            script.train(batch)
            scheduler.step()
    assert capsys.readouterr().err == (
        f"paramo: model {name!r} resumes the cluster's weights, moments and "
        "position at step 1. The learning rate is 0.05, from the cluster.\n"
    )


def test_the_notice_follows_a_load_that_reaches_no_table(bench, capsys):
    case = CASES[0]._replace(stored="unfinished")
    (name, saved), script = bench.prepare(case), Script(SCRIPT_RATE)
    with script.start("servers", bench.used, name, existing="resume") as run:
        script.model[1].load_state_dict({"weight": saved["model"]["1.weight"]})
        batch = next(script.batches())  # too late for the position
        run.load_state_dict(saved["optimizer"])
        run.param_groups[0]["lr"] = SCRIPT_RATE
        assert b"paramo" not in pickle.dumps(script.model[1])
        script.train(batch)
        expected = plain_result("CFFFCS", True, False)[2]
        torch.testing.assert_close(script.weights(), expected)
    said = capsys.readouterr().err
    assert read_notice(said, case) == ("CFFFCS", SCRIPT_RATE)
    assert "because the load came after the first batch" in said


@pytest.mark.parametrize("label", [None, "a"])
def test_a_peer_starts_from_the_state_that_only_rank_0_has_loaded(
    bench, monkeypatch, label
):
    (name, saved), own = bench.prepare(CASES[0]), threading.local()
    monkeypatch.setattr("paramo.torch.team.launcher_rank", lambda _: own.rank)

    def work(cluster, rank):
        script, own.rank = Script(SCRIPT_RATE), rank
        script.load({} if rank else saved)
        options = {"run": label, "workers": 2, "timeout": 60}
        with script.start("job", cluster, name, **options) as run:
            found, moments = script.save(), saved["optimizer"]["state"]
            torch.testing.assert_close(found["model"], saved["model"])
            torch.testing.assert_close(found["optimizer"]["state"], moments)
            return run.mean(run.position().get("examples", 0))

    assert run_workers(bench.address, 2, work) == [1, 1]


@pytest.mark.parametrize("reader", [None, 0, 1])
def test_a_batch_of_one_worker_keeps_the_position_for_all(
    bench, capsys, reader
):
    name, between = bench.next_model(), threading.Barrier(2, timeout=60)
    options = {"run": "a", "workers": 2, "timeout": 60}

    def work(cluster, _):
        script, saved = Script(FILE_RATE), []
        run = script.start("job", cluster, name, **options)
        with contextlib.suppress(ZeroDivisionError), run:
            for [batch] in run.batches(remote.Sampler(8, 1, shuffle=False)):
                script.train(batch)
                saved.append(script.save())
                if len(saved) == 2:
                    raise ZeroDivisionError
        between.wait()
        script = Script(FILE_RATE)
        with script.start("job", cluster, name, **options) as run:
            rest = run.batches(remote.Sampler(8, 1, shuffle=False))
            taken = [next(rest)] if run.rank == reader else []
            script.load(saved[0])
            return [script.train(x) for [x] in itertools.chain(taken, rest)]

    first, second = run_workers(bench.address, 2, work)
    said, moves = capsys.readouterr().err, reader is None
    assert sorted(first + second) == list(range(2 if moves else 4, 8))
    assert ("position: from the checkpoint" in said) == moves
    assert ("the load came after the first batch" in said) != moves


@pytest.mark.parametrize("placement", ["servers", "hybrid", "external"])
def test_a_load_does_not_warn_of_runs_that_a_reset_has_discarded(
    bench, placement
):
    name, saved = bench.next_model(), {}
    refused = pytest.raises(paramo.FailedPrecondition, match=r"run\(s\) 'c'\n")
    for label in "abcd":
        script = Script(FILE_RATE)
        existing = "reset" if label == "c" else "resume"
        options = {"run": label, "existing": existing}
        with refused if label == "d" else contextlib.nullcontext():
            with script.start(placement, bench.used, name, **options):
                script.load(saved)
                script.train(0)
                saved = saved or script.save()


@pytest.mark.parametrize("placement", ["servers", "hybrid", "external"])
def test_a_restart_warns_of_a_rate_that_it_ignores(bench, recwarn, placement):
    name = bench.next_model()
    for rate in FILE_RATE, FILE_RATE, SCRIPT_RATE:
        script = Script(rate)
        scheduler = torch.optim.lr_scheduler.StepLR(script.optimizer, 1, 0.5)
        options = {"run": "a", "scheduler": scheduler}
        run = script.start(placement, bench.used, name, **options)
        with pytest.raises(remote.RunStopped), run:
            assert run.param_groups[0]["lr"] == FILE_RATE * 0.5**run.steps
            job = run._paramo_run.job
            for batch in range(BATCHES):
                script.train(batch)
                scheduler.step()
                cli(bench.address, "job", "stop", job.name)
                wait_until(lambda job=job: job.phase == "stopped")
    said = "".join(str(x.message) for x in recwarn)
    assert re.findall(r"ignores (.*?)\. ", said) == [f"lr = {SCRIPT_RATE}"]


@pytest.mark.parametrize("when", ["never", "before", "after"])
def test_the_notice_of_a_killed_hybrid_says_that_its_tables_are_ahead(
    bench, capsys, recwarn, when
):
    name, script = bench.next_model(), Script(FILE_RATE)
    run = script.start("hybrid", bench.used, name, run="a")
    with contextlib.closing(script.batches()) as batches:
        saved = script.train_first_run(batches)
    die(run)
    script = Script(FILE_RATE)
    script.load(saved, lambda _: when == "before")
    options = {"run": "a", "keep_tables": when != "after"}
    with script.start("hybrid", bench.used, name, **options):
        script.load(saved, lambda _: when == "after")
        trained = list(map(script.train, script.batches()))
    accepted = [x for x in recwarn if "keep_tables=True" in str(x.message)]
    assert len(accepted) == (when != "after")
    said, is_early = capsys.readouterr().err, when == "before"
    steps = f"tables are at step 2, and the dense layers at step {is_early:d}"
    assert trained == ([2] if when == "never" else [1, 2])
    assert (steps in said) == (when != "after")
    assert ("the cluster's rows replace those" in said) == is_early
    assert ("batches after the checkpoint twice" in said) == is_early


def interrupted(bench, placement):
    case = CASES[0]._replace(placement=placement, label="same")
    return bench.prepare(case._replace(stored="unfinished"))[0]


def assert_same_state(script, expected):
    found = script.save()
    torch.testing.assert_close(found["model"], expected["model"])
    moments = (x["optimizer"]["state"] for x in (found, expected))
    torch.testing.assert_close(*moments)


@pytest.mark.parametrize("placement", [x for x in WRAPPERS if x != "job"])
def test_moments_that_do_not_fit_change_nothing(bench, placement):
    name, script = bench.next_model(), Script(SCRIPT_RATE)
    good = Script(FILE_RATE).train_first_run(iter([0, 1]))["optimizer"]
    faults = [{"sum": torch.ones(x)} for x in [(2, 3), (3, 2), ()]]
    faults += {}, {"keys": IDS, "step": IDS, "square_sum": torch.ones(2, 3)}
    with script.start(placement, bench.used, name) as run:
        script.train(0)
        before = script.save()
        for key, fault in itertools.product([0, 1], faults):
            state = good["state"] | {key: {"step": torch.ones(())} | fault}
            with pytest.raises(paramo.InvalidArgument, match="sum' of"):
                run.load_state_dict(good | {"state": state})
        assert_same_state(script, before)
        assert run.param_groups[0]["lr"] == SCRIPT_RATE
        script.train(1)
        run.load_state_dict(good | {"state": {1: good["state"][1]}})
        assert run.param_groups[0]["lr"] == FILE_RATE


@pytest.mark.parametrize("placement", ["hybrid", "replicate"])
def test_another_scheduler_keeps_the_moments(bench, capsys, placement):
    name = interrupted(bench, placement)

    def train(**options):
        script = Script(SCRIPT_RATE)
        scheduler = torch.optim.lr_scheduler.StepLR(script.optimizer, 1)
        options |= {"run": "same", "scheduler": scheduler}
        with script.start(placement, bench.used, name, **options):
            return list(map(script.train, script.batches())), script.weights()

    with pytest.raises(paramo.InvalidArgument, match="scheduler=.*attach"):
        train()
    expected = plain_result("CCCCCS", True, False)
    torch.testing.assert_close(train(existing="adapt"), expected[::2])
    assert read_notice(capsys.readouterr().err, None) == ("CCCCCS", SCRIPT_RATE)


def test_a_restarted_hybrid_takes_a_whole_plain_checkpoint(bench, capsys):
    name, script = interrupted(bench, "hybrid"), Script(SCRIPT_RATE)
    saved = Script(FILE_RATE).train_first_run(iter([0, 1]))
    with script.start("hybrid", bench.used, name, run="same"):
        before, rows = script.save(), {"0.weight": saved["model"]["0.weight"]}
        with pytest.warns(match="the tables ignore.*after distribute"):
            script.model.load_state_dict(rows, strict=False)
        assert_same_state(script, before)
        script.load(saved)
        found = list(map(script.train, script.batches())), script.weights()
    torch.testing.assert_close(found, plain_result("FFFFCF", True, False)[::2])
    assert read_notice(capsys.readouterr().err, None) == ("FFFFCF", FILE_RATE)


def test_an_evaluator_that_would_end_a_run_is_told_of_attach(bench):
    name = interrupted(bench, "servers")
    options = {"run": "eval", "existing": "resume"}
    with pytest.raises(paramo.FailedPrecondition, match="torch.attach"):
        Script(FILE_RATE).start("servers", bench.used, name, **options)
    script = Script(FILE_RATE)
    with script.start("servers", bench.used, name, run="same"):
        assert list(map(script.train, script.batches())) == [2]


def test_replicate_refuses_a_checkpoint_of_undone_training(bench, tmp_path):
    name, script = bench.next_model(), Script(FILE_RATE)
    with script.start("replicate", bench.used, name, run="a") as run:
        script.train(0)
        run.publish(tmp_path).result()
        good, pickled = script.save(), pickle.dumps(script.model)
        script.train(50)
        bad = script.save()
    bench.used.models.resume(name, 1)
    script = Script(FILE_RATE)
    with script.start(
        "replicate", bench.used, name, run="b", existing="resume"
    ):
        with pytest.raises(paramo.FailedPrecondition, match="undone"):
            script.load(bad)
        torch.testing.assert_close(script.save()["model"], good["model"])
        script.load(good)
    assert b"paramo" not in pickled
    (plain := pickle.loads(pickled)).load_state_dict(bad["model"])
    torch.testing.assert_close(copy.deepcopy(plain).state_dict(), bad["model"])
