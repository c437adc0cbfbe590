"""The cluster stores what the module holds when the program closes.

The workers are processes of their own, and the test reads the stored model.
"""

import os
import random

import paramo
import pytest
from support import young_cluster
from support.combinations import covering
from support.rank_pool import RankPool

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from closing_script import Net, Script, expected, stored, work  # noqa: E402

young_clusters, address, cluster = young_cluster.FIXTURES

TRAIN = "step step step"
# A placement, and whether the model has a table.
SYNCHRONOUS = [
    ("bsp", False),
    ("bsp", True),
    ("hybrid", True),
    ("replicate", False),
    ("external", True),
]
ALONE = [*SYNCHRONOUS, ("no job", False), ("no job", True), ("async", False)]
CHANGES = (
    "load load_other load_head load_statistics load_and_undo shrink write_data "
    "write_and_undo"
).split()


@pytest.fixture(scope="module")
def ranks(tmp_path_factory):
    pool = RankPool(tmp_path_factory.mktemp("ranks"), "closing_script")
    yield pool
    pool.close()


@pytest.fixture
def play(ranks, address, name):
    """Plays one script on each worker. Returns the stored values, and each
    worker's warnings."""

    def play(setting, *scripts, model=name, **options):
        call = work, address, model, *setting, scripts
        told = ranks.run(len(scripts), *call, **options)
        return stored(address, model), told

    return play


def assert_holds(values, actions):
    torch.testing.assert_close(values, expected(actions), rtol=1e-3, atol=1e-4)


def assert_told(told, *texts):
    """Takes a part of each worker's only warning, or None for no warning."""
    for found, text in zip(told, texts, strict=True):
        assert [text in x for x in found] == [True] if text else not found, told


def check_random_script(play, cluster, name, setting, workers, seed):
    """Changes come at any position. Some workers make the last ones."""
    choose = random.Random(seed)
    actions = [*CHANGES, *["step"] * 6, *["checkpoint"] * (workers == 1)]
    shared = " ".join([*choose.choices(actions, k=5), "step"])
    last = " ".join(choose.choices(CHANGES, k=choose.randint(1, 2)))
    changers = choose.choice([range(workers), [0], [workers - 1]])
    if setting[0] == "external" and {"load", "load_other"} & set(last.split()):
        changers = range(workers)  # the load of a table is a collective
    scripts = [f"{shared} {last * (x in changers)}" for x in range(workers)]
    print(f"PARAMO_SEED={seed}", scripts)
    values, told = play(setting, *scripts, model=name)
    assert not any(told)
    assert_holds(values, f"{shared} {last}")
    assert cluster.models.show(name)["step"] == shared.split().count("step")


@pytest.mark.parametrize(
    ("setting", "workers"),
    [(x, 1) for x in ALONE] + [(x, 2) for x in SYNCHRONOUS],
    ids=str,
)
@pytest.mark.parametrize(
    "number",
    [0, *(pytest.param(x, marks=pytest.mark.soak) for x in range(1, 13))],
)
def test_random_scripts_match_pytorch(
    play, cluster, name, setting, workers, number
):
    own = 100 * number + 10 * ALONE.index(setting) + workers
    seed = int(os.environ.get("PARAMO_SEED", own))
    check_random_script(play, cluster, name, setting, workers, seed)


@covering(
    setting=[*SYNCHRONOUS[:-1], ("async", False), ("no job", False)],
    loader=[0, 1],
)
def test_the_load_of_one_worker_suffices(play, setting, loader):
    scripts = [f"{TRAIN} meet {'load' * (x == loader)}" for x in range(2)]
    values, told = play(setting, *scripts)
    assert_told(told, None, None)
    assert_holds(values, "load")


def test_an_external_run_stores_the_head_that_one_rank_has_loaded(play):
    values, told = play(("external", True), TRAIN, f"{TRAIN} load_head")
    assert_told(told, None, None)
    assert_holds(values, f"{TRAIN} load_head")


@pytest.mark.parametrize("placement", ["bsp", "async", "no job"])
def test_a_peer_that_closes_later_keeps_the_loaded_buffers(play, placement):
    loader = f"{TRAIN} meet load lose_patience close meet"
    values, told = play((placement, False), f"{TRAIN} meet meet", loader)
    assert_told(told, None, None)
    assert_holds(values, "load")


@pytest.mark.parametrize("setting", [SYNCHRONOUS[0], *SYNCHRONOUS[2:]], ids=str)
def test_of_conflicting_changes_a_load_counts(play, setting):
    values, told = play(setting, f"{TRAIN} shrink", f"{TRAIN} load_head")
    assert_told(told, "the dense layers of worker 1", None)
    assert_holds(values, f"{TRAIN} load_head")


@pytest.mark.parametrize("placement", ["bsp", "async", "replicate"])
def test_of_conflicting_loads_the_lowest_rank_counts(play, placement):
    scripts = f"{TRAIN} meet load", f"{TRAIN} meet load_other"
    values, told = play((placement, False), *scripts)
    assert_told(told, None, "the dense layers of worker 0")
    assert_holds(values, "load")


def test_a_late_load_replaces_the_write_of_a_closed_peer(play):
    writer = f"{TRAIN} shrink lose_patience close meet"
    values, told = play(("bsp", False), f"{TRAIN} meet load", writer)
    assert_told(told, "the dense layers of worker 0", None)
    assert_holds(values, "load")


@pytest.mark.parametrize("placement", ["bsp", "replicate"])
def test_a_load_gives_way_to_a_peer_that_still_trains(play, placement):
    values, told = play((placement, False), "step load", TRAIN)
    assert_told(told, "holds the peer's dense layers", None)
    assert_holds(values, TRAIN)


@pytest.mark.parametrize("placement", ["async", "no job"])
def test_a_load_gives_way_to_a_later_step_of_a_peer(play, placement):
    scripts = "step meet load meet meet", "meet meet step meet"
    values, told = play((placement, False), *scripts)
    assert_told(told, "holds the peer's dense layers", None)
    assert values["norm.num_batches_tracked"] == 1
    assert not values["head.weight"].allclose(Net(1).head.weight, atol=0.1)


def test_a_peer_that_trains_on_from_a_stored_load_warns(play):
    scripts = "step meet step", "step load lose_patience close meet"
    _, told = play(("bsp", False), *scripts)
    assert_told(told, "worker 1 stored the weights", None)


@covering(setting=SYNCHRONOUS[:-1], ending=["close", "fail"])
def test_a_loop_that_writes_after_each_step_gets_its_last_save(
    play, setting, ending
):
    loop = "step shrink " * 5
    values, told = play(setting, loop + ending)
    # The servers get a write with the next step.
    lacks_write = ending == "fail" and setting[0] == "bsp"
    assert_told(told, "ends without close()" if lacks_write else None)
    assert_holds(values, loop.removesuffix("shrink " * lacks_write))


@pytest.mark.parametrize("setting", SYNCHRONOUS[:-1], ids=str)
def test_an_exception_saves_the_last_step_and_not_a_later_load(play, setting):
    load = "load_head load_statistics" if setting[1] else "load"
    values, told = play(setting, f"{TRAIN} {load} fail")
    assert_told(told, "ends without close()")
    assert_holds(values, TRAIN)


@pytest.mark.parametrize("placement", ["no job", "hybrid"])
@pytest.mark.parametrize("before", ["", "checkpoint"])
def test_an_exception_keeps_the_whole_of_a_load_with_tables(
    play, placement, before
):
    values, told = play((placement, True), f"{TRAIN} {before} load fail")
    assert_told(told, "holds the weights that were loaded")
    assert_holds(values, "load")


def test_conflicting_loads_with_tables_warn_of_a_mixture(play):
    scripts = f"{TRAIN} meet load meet", f"{TRAIN} meet load_other meet"
    _, told = play(("bsp", True), *scripts)
    found = [*told[0], *told[1]]
    assert any("parts of each worker's state" in x for x in found), told
    assert not any("holds the peer's" in x for x in found), told


@pytest.mark.parametrize("setting", SYNCHRONOUS[2:-1], ids=str)
def test_an_exception_keeps_the_last_save_if_a_write_has_replaced_the_step(
    play, setting
):
    script = "step checkpoint step step write_data fail"
    values, [told] = play(setting, script, copy_bytes=0)
    assert any("step 3 was not saved" in x for x in told)
    saved = expected("step")["head.weight"]
    torch.testing.assert_close(values["head.weight"], saved)


@covering(setting=SYNCHRONOUS[2:-1], change=["write_data", "load_head"])
def test_an_exception_saves_the_step_from_before_a_change(
    play, setting, change
):
    """A load first copies what it replaces, however large the model is."""
    options = {"copy_bytes": 0} if change == "load_head" else {}
    values, told = play(setting, f"{TRAIN} {change} fail", **options)
    assert_told(told, "ends without close()")
    assert_holds(values, TRAIN)


@covering(setting=SYNCHRONOUS[:-1], change=["load_and_undo", "write_and_undo"])
def test_an_exception_after_an_undone_change_saves(play, setting, change):
    values, told = play(setting, f"{TRAIN} {change} fail")
    assert_told(told, None)
    assert_holds(values, TRAIN)


@covering(setting=ALONE, change=["load", "write_data"])
def test_a_checkpoint_of_one_worker_stores_changes(play, setting, change):
    values, told = play(setting, f"{TRAIN} {change} checkpoint die")
    assert_told(told, None)
    assert_holds(values, f"{TRAIN} {change}")


@pytest.mark.parametrize("placement", ["bsp", "replicate"])
def test_a_checkpoint_warns_if_it_lacks_a_workers_load(play, placement):
    scripts = f"{TRAIN} checkpoint", f"{TRAIN} load checkpoint"
    values, told = play((placement, False), *scripts)
    assert_told(told, None, "loaded or written")
    assert_holds(values, "load")


def test_sigterm_waits_until_an_evaluation_has_undone_its_write(play):
    script = f"{TRAIN} terminate step evaluate_average step"
    options = {"state": [torch.nn.Linear(1, 1)]}  # delays the stop
    values, told = play(("replicate", False), script, **options)
    assert_told(told, None)
    assert_holds(values, f"{TRAIN} step")


def test_close_stores_no_nan(play):
    values, told = play(("no job", False), f"{TRAIN} write_nan")
    assert_told(told, "head.bias holds a NaN")
    assert_holds(values, TRAIN)


@pytest.mark.parametrize("change", ["load", "write_data"])
def test_the_last_outer_step_leaves_changed_weights_alone(play, change):
    script = f"{TRAIN} {change}"
    values, told = play(("replicate", False), TRAIN, script, local_steps=4)
    assert_told(told, None, None)
    assert_holds(values, script)


def trained(cluster, name, **options):
    model = Net()
    plain = torch.optim.SGD(model.parameters(), 0.1)
    optimizer = remote.distribute(model, plain, cluster, name=name, **options)
    return Script(model, optimizer).play(TRAIN)


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_a_copy_lacks_a_temporary_load_and_a_version_has_it(
    cluster, address, name, tmp_path, dense
):
    script = trained(cluster, name, dense=dense)
    changes = "load_head load_statistics"
    with script.play(changes).optimizer as optimizer:
        cluster.models.copy(name, f"{name}-copy")
        version = optimizer.publish(tmp_path).result()
    assert_holds(stored(address, f"{name}-copy"), TRAIN)
    with remote.attach(model := Net(9), name, version=version, store=tmp_path):
        assert_holds(model.values(), f"{TRAIN} {changes}")


def test_a_worker_without_a_step_stores_no_load(cluster, address, name, capsys):
    trained(cluster, name, tables=[]).close()
    model = Net()
    plain = torch.optim.SGD(model.parameters(), 0.1)
    options = {"name": name, "tables": [], "existing": "resume"}
    with remote.distribute(model, plain, cluster, **options):
        model.load_state_dict(Net(1).state_dict())
    assert "does not store the weights" in capsys.readouterr().err
    assert_holds(stored(address, name), TRAIN)


@pytest.mark.parametrize("is_scheduled", [False, True])
@pytest.mark.parametrize("ending", ["killed", "killed after a save", "failed"])
def test_a_restart_says_if_its_count_of_steps_may_lag(
    cluster, name, capsys, is_scheduled, ending
):
    def train(steps):
        model = Net()
        plain = torch.optim.SGD(model.parameters(), 0.1)
        scheduler = None
        if is_scheduled:
            scheduler = torch.optim.lr_scheduler.ExponentialLR(plain, 0.9)
        optimizer = remote.distribute(
            model, plain, cluster, name=name, run="a", scheduler=scheduler
        )
        script = Script(model, optimizer)
        for _ in range(steps):
            script.step()
            if is_scheduled:
                scheduler.step()
        return script

    script = train(5)
    run = script.optimizer._paramo_run
    if ending == "failed":
        run.end(remote.open_runs.Reason.ERROR, ZeroDivisionError())
    else:
        script.play("checkpoint" * (ending != "killed"))
        run.end(remote.open_runs.Reason.OUTAGE, paramo.Unavailable("killed"))
    (script := train(2)).close()
    said = capsys.readouterr().err.count("may have later steps")
    assert said == (ending == "killed" and not is_scheduled)
    if is_scheduled:
        assert script.optimizer.steps == 7
        rate = script.optimizer.param_groups[0]["lr"]
        assert rate == pytest.approx(0.1 * 0.9**7)


def test_a_load_after_close_stays_local(cluster, address, name):
    trained(cluster, name, tables=[]).play("close load checkpoint")
    assert_holds(stored(address, name), TRAIN)


def test_an_optimizer_without_a_model_stores_its_parameters(cluster, name):
    def start(model):
        plain = torch.optim.SGD(model.dense(), 0.1)
        options = {"name": name, "existing": "resume", "sync": paramo.BSP()}
        return remote.DistributedOptimizer(plain, cluster, **options)

    Script(model := Net(), start(model)).play(f"{TRAIN} load close")
    start(model := Net(9)).close()
    torch.testing.assert_close(model.dense(), Net(1).dense())
