"""A restart at any statement of the loop over epochs keeps the schedule."""

import signal

import pytest
from support import young_cluster
from support.combinations import covering
from support.processes import fork_context
from support.waiting import TIMEOUT

import paramo

torch = pytest.importorskip("torch")
from pytorch.runs import epoch_script  # noqa: E402
from pytorch.runs.epoch_script import (  # noqa: E402
    IN_LOOP,
    OPTIONS,
    OUTSIDE,
    BatchSchedule,
    ByBatchPosition,
    ByPosition,
    Chained,
    ChainedByBatch,
    Failure,
    FractionalEpochs,
    Script,
    Stateless,
)

from paramo.torch import DifferenceWarning  # noqa: E402
from paramo.torch.model.extras import count_of  # noqa: E402

young_clusters, address, cluster = young_cluster.FIXTURES
context = fork_context("paramo.torch")
KINDS = "exception", "kill", "sigterm", "sigterm in a long statement"
each_placement = pytest.mark.parametrize("placement", OPTIONS)
keeps_tables = pytest.mark.filterwarnings("ignore:.*no dense layers of that")
# After an empty epoch, the script steps its scheduler before its optimizer.
pytestmark = pytest.mark.filterwarnings("ignore:Detected call of")


def interrupt(failure, *arguments, kind=Script):
    if failure.kind == "exception":
        with pytest.raises(MemoryError):
            kind(failure).run(*arguments)
        return
    arguments = kind, failure, *arguments
    process = context.Process(target=epoch_script.main, args=arguments)
    process.start()
    process.join(TIMEOUT)
    process.kill()
    number = signal.SIGKILL if failure.kind == "kill" else signal.SIGTERM
    assert process.exitcode in (-number, 128 + number), failure


@pytest.fixture
def check(placement, address, cluster, name, tmp_path, recwarn, capsys):
    """Interrupts all runs first, so that their leases expire together."""

    def restart(failure, file, kind):
        recwarn.clear(), capsys.readouterr()
        found = (script := kind()).run(placement, address, file)
        torch.testing.assert_close(found, (plain := kind()).run_plain())
        assert count_of(script.scheduler) == count_of(plain.scheduler)
        assert cluster.models.show(file.name)["runs"][0]["finished"]
        notices = capsys.readouterr().err
        assert (0 in script.sizes) == ("no batches left" in notices)
        if failure.kind == "exception" and failure.batch is None:
            assert 0 not in script.sizes
        if failure.epoch:
            assert ", from the script" not in notices
        # Only the step after the first epoch is a guess.
        for warning in recwarn:
            if warning.category is DifferenceWarning:
                assert "StepLR after epoch 0" in str(warning.message)

    def check(failures, kind=Script):
        files = {x: tmp_path / f"{name}-{i}" for i, x in enumerate(failures)}
        for failure, file in files.items():
            interrupt(failure, placement, address, file, kind=kind)
        for failure, file in files.items():
            restart(failure, file, kind)

    return check


@covering(placement=list(OPTIONS), epoch=[1, 2, 0])
def test_a_failed_validation_keeps_the_schedule(check, epoch):
    check([Failure("exception", "validate", epoch)])


@pytest.mark.parametrize(
    ("placement", "kind"), [("servers", "kill"), ("hybrid", KINDS[-1])]
)
def test_a_signal_between_two_epochs_keeps_the_schedule(check, kind):
    check([Failure(kind, "schedule", 1)])


@pytest.mark.soak
@pytest.mark.leases_expire
@pytest.mark.parametrize("kind", KINDS)
@each_placement
def test_a_failure_at_each_statement(check, kind):
    places = [(x, epoch) for x in OUTSIDE for epoch in (0, 1)]
    places += [(x, 1, batch) for x in IN_LOOP for batch in (0, 2)]
    check(Failure(kind, *place) for place in places)


@pytest.mark.soak
@pytest.mark.leases_expire
@pytest.mark.parametrize("kind", KINDS[:3])
@each_placement
def test_a_failure_with_a_scheduler_in_the_loop(check, placement, kind):
    places = [("step", 1, 0), ("validate", 0)]
    # The dense layers of a killed hybrid lack a step whose iteration is open.
    if (placement, kind) != ("hybrid", "kill"):
        places += [("schedule", 1, 2), ("next batch", 1, 2)]
    check((Failure(kind, *place) for place in places), BatchSchedule)


def test_a_failure_in_the_first_iteration_warns(address, name, tmp_path):
    arguments = "servers", address, tmp_path / name
    interrupt(
        Failure("exception", "schedule", 0, 0), *arguments, kind=BatchSchedule
    )
    with pytest.warns(DifferenceWarning, match="StepLR has none"):
        BatchSchedule().run(*arguments)


@pytest.mark.parametrize("placement", ["servers", "hybrid"])
def test_a_restart_at_the_last_batch_learns_no_wrong_pattern(
    placement, address, name, tmp_path
):
    arguments = placement, address, tmp_path / name
    interrupt(Failure("exception", "step", 0, 2), *arguments)
    interrupt(Failure("exception", "next batch", 1, 0), *arguments)
    torch.testing.assert_close(Script().run(*arguments), Script().run_plain())


@each_placement
def test_a_chained_scheduler_gets_its_missing_step(check):
    check([Failure("exception", "validate", 1)], Chained)


@pytest.mark.parametrize("placement", ["servers"])
def test_a_chained_scheduler_in_the_loop_catches_up_after_a_kill(check):
    check([Failure("kill", "step", 1, 2)], ChainedByBatch)


@pytest.mark.parametrize("placement", ["servers"])
def test_a_kill_keeps_the_epochs_rate_of_a_scheduler_without_a_count(check):
    check([Failure("kill", "step", 1, 2)], ByPosition)


@pytest.mark.parametrize("placement", ["servers", "job", "external"])
def test_a_scheduler_without_a_count_warns_and_the_remedy_works(
    placement, address, name, tmp_path
):
    class WithRemedy(ByPosition):
        def before_loop(self):
            self.scheduler.step(self.optimizer.epoch)

    arguments = placement, address, tmp_path / name
    interrupt(Failure("exception", "validate", 1), *arguments, kind=ByPosition)
    with pytest.raises(DifferenceWarning, match="after epoch 1.*may lag"):
        ByPosition().run(*arguments)
    found = WithRemedy().run(*arguments)
    torch.testing.assert_close(found, ByPosition().run_plain())


@pytest.mark.parametrize("placement", ["hybrid", "replicate"])
def test_a_group_leaves_a_scheduler_without_a_count_to_the_script(
    placement, address, name, tmp_path
):
    arguments = placement, address, tmp_path / name
    interrupt(Failure("exception", "validate", 1), *arguments, kind=ByPosition)
    found = ByPosition().run(*arguments)
    torch.testing.assert_close(found, ByPosition().run_plain())


@covering(placement=list(OPTIONS), kind=[ByBatchPosition, FractionalEpochs])
def test_a_rate_for_each_batch_continues_after_a_whole_iteration(check, kind):
    check([Failure("exception", "step", 1, 2)], kind)


@pytest.mark.parametrize("placement", ["servers", "hybrid"])
def test_a_new_run_keeps_its_own_scheduler_without_a_count(
    placement, cluster, name
):
    for run, decay in ("a", 0.5), ("b", 0.9):
        script = Script()
        scheduler = Stateless(script.optimizer, decay)
        options = {"name": name, "run": run, "scheduler": scheduler}
        options["existing"] = "resume"
        with paramo.torch.distribute(
            script.model, script.optimizer, cluster,
            **options, **OPTIONS[placement],
        ) as script.optimizer:  # fmt: skip
            script.train(0, 0)
        assert scheduler.decay == decay


class Plateau(Script):
    def __init__(self, *failure):
        super().__init__(*failure)
        kind = torch.optim.lr_scheduler.ReduceLROnPlateau
        self.scheduler = kind(self.optimizer, patience=0)

    def end_epoch(self):
        self.scheduler.step(1.0)


class PlateauWithRemedy(Plateau):
    def before_loop(self):
        if self.scheduler.last_epoch < self.optimizer.epoch:
            self.end_epoch()


class OwnDecay(Script):
    def __init__(self, *failure):
        super().__init__(*failure)
        self.scheduler = None

    def end_epoch(self):
        self.optimizer.param_groups[0]["lr"] /= 2


@each_placement
def test_a_missing_step_that_needs_a_metric_warns_and_the_remedy_works(
    placement, address, name, tmp_path
):
    arguments = placement, address, tmp_path / name
    interrupt(Failure("exception", "validate", 1), *arguments, kind=Plateau)
    with pytest.raises(DifferenceWarning, match="after epoch 1.*may lag"):
        Plateau().run(*arguments)
    found = (script := PlateauWithRemedy()).run(*arguments)
    torch.testing.assert_close(found, Plateau().run_plain())
    assert script.sizes == [epoch_script.BATCHES]


def test_a_hybrid_leaves_a_change_without_a_scheduler_to_the_script(
    address, name, tmp_path
):
    arguments = "hybrid", address, tmp_path / name
    interrupt(Failure("exception", "validate", 1), *arguments, kind=OwnDecay)
    found = OwnDecay().run(*arguments)
    torch.testing.assert_close(found, OwnDecay().run_plain())


@keeps_tables
@each_placement
def test_a_process_that_trains_nothing_does_not_finish_the_run(
    placement, address, name, tmp_path, capsys
):
    arguments = placement, address, tmp_path / name
    interrupt(Failure("exception", "step", 2, 1), *arguments)
    with paramo.connect(address) as cluster:
        with Script().start(placement, cluster, name, loads=False) as optimizer:
            assert (optimizer.epoch, optimizer.steps) == (2, 7)
            assert optimizer.run_steps == 7
    assert "does not finish the run" in capsys.readouterr().err
    torch.testing.assert_close(Script().run(*arguments), Script().run_plain())


@keeps_tables
@covering(placement=list(OPTIONS), has_epoch=[False, True])
def test_a_process_that_reads_the_steps_finishes_only_if_it_publishes(
    placement, has_epoch, address, name, tmp_path
):
    script = Script()
    with paramo.connect(address) as cluster:
        optimizer = script.start(placement, cluster, name)
        with pytest.raises(MemoryError), optimizer:
            for batch in optimizer.batches(range(2)) if has_epoch else range(2):
                script.train(0, batch)
            script.end_epoch()
            raise MemoryError
        for publishes in False, True:
            with Script().start(
                placement, cluster, name, loads=False
            ) as optimizer:
                assert optimizer.run_steps == optimizer.steps == 2
                if publishes:
                    optimizer.publish(tmp_path)
            assert cluster.models.show(name)["runs"][0]["finished"] == publishes
