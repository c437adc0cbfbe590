"""No action on one model changes a table that another model uses."""

import paramo
import pytest
from support import young_cluster
from support.jobs import cli, run_workers

torch = pytest.importorskip("torch")
from pytorch.fixtures.hashed_model import (  # noqa: E402
    PLACEMENTS,
    Net,
    Trainer,
    plain_after,
    start,
    stored_outputs,
    table_of,
)

young_clusters, address, cluster = young_cluster.FIXTURES
close = torch.testing.assert_close
placements = pytest.mark.parametrize("placement", PLACEMENTS)
kinds = pytest.mark.parametrize("in_snapshots", [False, True])


@pytest.fixture
def table(name):
    return f"{name}-users"


@pytest.fixture
def production(address, name, table):
    """A model that has trained the table, and must end as it was."""
    with paramo.connect(address) as cluster:
        with start(cluster, name, table, run="a") as run:
            run.train(0, 1, 2)
        before = cluster.table(table).read([3, 99]).state["square_sum"]
        yield name
        assert table_of(cluster, name) == table
        close(stored_outputs(cluster, name), plain_after(0, 1, 2).outputs())
        close(cluster.table(table).read([3, 99]).state["square_sum"], before)


@pytest.mark.filterwarnings("ignore:.*moments start anew")  # of external
@placements
def test_a_reset_gets_its_own_table_and_keeps_it(
    address, production, table, placement, capsys
):
    trial, expected = f"{production}-trial", Trainer()
    for label, existing in ("a", "reset"), ("b", "resume"), ("c", "reset"):
        with paramo.connect(address) as cluster:
            options = {"run": label, "existing": existing}
            expected = Trainer() if existing == "reset" else expected
            with start(cluster, trial, table, placement, **options) as run:
                run.assert_equals(expected)
                if label != "b":  # external would start without its moments
                    run.train(5, 6).assert_equals(expected.train(5, 6))
                else:
                    run.train(7)
            assert table_of(cluster, trial) == f"{trial}.rows.rows"
    said = capsys.readouterr().err
    assert f"model {production!r} keeps table {table!r}" in said


def test_each_trial_of_a_sweep_keeps_its_result(cluster, name, table):
    for number in range(3):
        with start(cluster, f"{name}-{number}", table, existing="reset") as run:
            run.train(number)
    for number in range(3):
        found = stored_outputs(cluster, f"{name}-{number}")
        close(found, plain_after(number).outputs())


def test_two_models_still_train_one_table(address, name, table):
    first, second = Trainer(), Net()
    second.rows = first.model.rows
    second = Trainer(second)
    weight = first.model.rows.weight
    second.optimizer.state[weight] = first.optimizer.state[weight]
    for own, expected in (name, first), (f"{name}-b", second):
        with (
            paramo.connect(address) as cluster,
            start(cluster, own, table, existing="resume") as run,
        ):
            run.train(0, 1).assert_equals(expected.train(0, 1))
            assert table_of(cluster, own) == table


@kinds
@pytest.mark.parametrize(
    ("placement", "workers"),
    [("servers", 1), ("external", 1), ("job", 2), ("hybrid", 2)],
)
def test_a_load_that_differs_gets_its_own_table(
    address, production, table, tmp_path, placement, workers, in_snapshots
):
    module = {"snapshots": tmp_path} if in_snapshots else {}
    trial = f"{production}-trial"
    with (
        paramo.connect(address) as cluster,
        start(cluster, f"{trial}-0", f"{table}-0", placement, module) as run,
    ):
        saved = run.train(5, 6).save()

    def work(cluster, _):
        options = {"existing": "resume", "workers": workers}
        with start(cluster, trial, table, placement, module, **options) as run:
            run.load(saved).train(7).assert_equals(plain_after(5, 6, 7))
        assert table_of(cluster, trial) != table

    run_workers(address, workers, work)


@kinds
def test_a_load_that_changes_nothing_keeps_the_table_shared(
    cluster, production, table, tmp_path, in_snapshots
):
    module = {"snapshots": tmp_path} if in_snapshots else {}
    trial = f"{production}-trial"
    with start(cluster, trial, table, module=module, existing="resume") as run:
        run.load(run.save())
    assert table_of(cluster, trial) == table


def test_a_module_without_a_model_cannot_replace_the_table(
    cluster, production, table
):
    run = Trainer(Net(cluster, table, existing="reset"))
    with pytest.raises(paramo.InvalidArgument, match="no open optimizer"):
        run.train(0)


@pytest.mark.parametrize("existing", ["resume", "adapt"])
@pytest.mark.parametrize("module", [{"max_rows": 1000}, {"storage": "bf16"}])
def test_other_settings_are_refused_before_anything_is_created(
    cluster, production, table, module, existing
):
    before, trial = cluster.tables(), f"{production}-trial"
    with pytest.raises(paramo.FailedPrecondition, match=repr(production)):
        start(cluster, trial, table, module=module, existing=existing)
    created = {x["name"] for x in cluster.tables() if x not in before}
    assert created <= {f"{trial}.model"}


def test_a_shared_table_keeps_its_memory_budget(cluster, production, table):
    options = {"module": {"memory_budget": 1 << 20}, "existing": "resume"}
    with pytest.warns(match="has other users, so it keeps its memory budget"):
        start(cluster, f"{production}-b", table, **options).optimizer.close()
    found = next(x for x in cluster.tables() if x["name"] == table)
    assert not found["memory_budget"]


def test_a_conversion_leaves_the_shared_table(cluster, production, table):
    trial = f"{production}-trial"
    start(cluster, trial, table, existing="resume").optimizer.close()
    module = {"storage": "bf16"}
    with start(cluster, trial, table, module=module, existing="adapt") as run:
        expected = plain_after(0, 1, 2).model.rows.weight.bfloat16().float()
        close(run.outputs(), expected * run.model.top, rtol=0.01, atol=0)
    assert table_of(cluster, trial) != table


def test_a_resumed_version_leaves_the_table_to_the_trial(
    address, cluster, name, table, tmp_path
):
    with start(cluster, name, table, run="a") as run:
        run.train(0).optimizer.publish(tmp_path).result()
        run.train(1)
    with start(cluster, f"{name}-trial", table, existing="resume") as trial:
        expected = trial.train(2).outputs()
    with pytest.warns(match="now has its own table"):
        cluster.models.resume(name, 1)
    close(stored_outputs(cluster, f"{name}-trial"), expected)
    with (
        paramo.connect(address) as second,
        start(second, name, table, run="b", existing="resume") as run,
    ):
        run.train(3).assert_equals(plain_after(0, 3))
    close(stored_outputs(cluster, f"{name}-trial"), expected)


def test_a_restore_over_the_table_of_another_model_is_refused(
    cluster, name, table, tmp_path
):
    with start(cluster, name, table) as run:
        run.train(0)
    cluster.snapshot("old", tmp_path, models=[name])
    with start(cluster, f"{name}-trial", table, existing="resume") as trial:
        expected = trial.train(2).outputs()
    with pytest.raises(paramo.FailedPrecondition, match=f"{name}-trial"):
        cluster.restore("old", tmp_path, overwrite=True)
    close(stored_outputs(cluster, f"{name}-trial"), expected)
    cluster.restore("old", tmp_path, prefix="old.")
    close(stored_outputs(cluster, f"old.{name}"), plain_after(0).outputs())


def test_a_deletion_says_what_remains(
    address, cluster, production, table, tmp_path
):
    trial, module = f"{production}-trial", {"snapshots": tmp_path / "rows"}
    with start(cluster, trial, table, module=module, existing="resume") as run:
        run.save()
        run.optimizer.publish(tmp_path / "versions").result()
    remains = cli(address, "model", "delete", trial, "--yes")["remains"]
    for part in table, f"torch-{trial}-", f"{tmp_path}/versions":
        assert any(part in line for line in remains), remains
