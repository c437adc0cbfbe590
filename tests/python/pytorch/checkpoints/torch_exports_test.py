"""Exports and the writes that follow every step, in every placement."""

import copy
import warnings

import paramo
import pytest
from support import young_cluster
from support.combinations import covering
from support.rank_pool import RankPool

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from closing_script import Net, Script, expected, stored, work  # noqa: E402
from pytorch.fixtures.export_steps import EXPORTS  # noqa: E402

young_clusters, address, cluster = young_cluster.FIXTURES

TRAIN = "step step step"
LEFT_OUT = "the cluster keeps the trained weights, and not the module's "
# A placement, and whether the model has a table.
SERVERS = [("no job", True), ("bsp", False)]
GROUPS = [("hybrid", True), ("replicate", False)]
SETTINGS = [*SERVERS, *GROUPS, ("external", True)]


@pytest.fixture(scope="module")
def ranks(tmp_path_factory):
    pool = RankPool(tmp_path_factory.mktemp("ranks"), "closing_script")
    yield pool
    pool.close()


@pytest.fixture
def play(ranks, address, name):
    """Plays one script on each worker. Returns the stored values, and the
    warnings of all workers."""

    def play(setting, *scripts, **options):
        call = work, address, name, *setting, scripts
        told = ranks.run(len(scripts), *call, **options)
        return stored(address, name), [x for own in told for x in own]

    return play


def assert_holds(values, actions):
    """The tolerance is far below the rounding of 16 bits."""
    torch.testing.assert_close(values, expected(actions), rtol=2e-5, atol=2e-6)


def assert_told(told, *texts):
    assert len(told) == len(texts), told
    assert all(text in x for text, x in zip(texts, told, strict=True)), told


def assert_left_out(told, name):
    assert_told(told, LEFT_OUT)
    assert f" {name}" in told[0]


@covering(
    setting=SETTINGS,
    export=list(EXPORTS),
    ending=["close", "checkpoint die", "fail"],
)
def test_an_export_leaves_the_trained_weights(play, setting, export, ending):
    if setting[0] == "external" and ending == "fail":  # which saves nothing
        ending = "close"
    values, told = play(setting, f"{TRAIN} {export} {ending}")
    assert_told(told, LEFT_OUT)
    assert_holds(values, TRAIN)


@pytest.mark.parametrize("setting", SETTINGS[::2], ids=str)
@pytest.mark.parametrize(
    "export", ["reparametrize", "cast_data", "cast_thrice"]
)
def test_an_export_by_hand_leaves_the_trained_weights(play, setting, export):
    values, told = play(setting, f"{TRAIN} {export}")
    assert_told(told, LEFT_OUT)
    assert_holds(values, TRAIN)


@covering(setting=SETTINGS[1:], exporter=[0, 1])
def test_the_export_of_one_worker_is_no_conflict(play, setting, exporter):
    scripts = [f"{TRAIN} {'fuse cast' * (x == exporter)}" for x in range(2)]
    values, told = play(setting, *scripts)
    assert_told(told, LEFT_OUT)
    assert_holds(values, TRAIN)


@covering(
    setting=SETTINGS,
    script=["load cast", "cast load", "shrink cast", "load_head quantize"],
)
def test_a_change_beside_an_export_keeps_its_precision(play, setting, script):
    values, told = play(setting, f"{TRAIN} {script}")
    assert_told(told, LEFT_OUT)
    changes = " ".join(x for x in script.split() if x not in EXPORTS)
    assert_holds(values, f"{TRAIN} {changes}")


@pytest.mark.parametrize("setting", SETTINGS[:4], ids=str)
def test_an_exception_keeps_the_step_before_an_export_and_a_load(play, setting):
    values, told = play(setting, f"{TRAIN} cast load_head fail")
    assert_told(told, LEFT_OUT, "ends without close()")
    assert_holds(values, TRAIN)


@covering(setting=SETTINGS, script=["cast shrink", "replace_data remove_norm"])
def test_a_write_to_an_export_is_named_and_left_out(play, setting, script):
    values, told = play(setting, f"{TRAIN} {script}")
    assert_left_out(told, "body.weight")
    assert_holds(values, TRAIN)


FUSIONS = ["fuse_in_place", "shrink remove_norm", "merge_frozen remove_norm"]


@covering(setting=SETTINGS, fusion=FUSIONS, then=["", "cast"])
def test_fusing_in_place_is_left_out_and_named(play, setting, fusion, then):
    values, told = play(setting, f"{TRAIN} {fusion} {then}")
    name = "frozen" if "frozen" in fusion else "body.weight"
    assert_left_out(told, name)
    assert_holds(values, TRAIN)


@covering(setting=SETTINGS, load=["load", "load_head", "assign"])
def test_fusing_in_place_keeps_an_earlier_load(play, setting, load):
    values, told = play(setting, f"{TRAIN} {load} fuse_in_place")
    assert_left_out(told, "body.weight")
    assert_holds(values, f"{TRAIN} {load}")


@covering(setting=GROUPS, fusion=FUSIONS[:2])
def test_an_exception_keeps_the_step_before_fusing(play, setting, fusion):
    values, _ = play(setting, f"{TRAIN} {fusion} fail")
    assert_holds(values, TRAIN)


@covering(setting=SETTINGS[2:], fusion=FUSIONS)
def test_a_fused_model_without_a_copy_is_not_stored(play, setting, fusion):
    script = f"step checkpoint {TRAIN} {fusion}"
    values, told = play(setting, script, copy_bytes=0)
    assert_told(told, "cannot store the dense layers of step 4")
    saved = expected("step")
    for key in "body.weight", "frozen", "norm.running_var", "head.weight":
        torch.testing.assert_close(values[key], saved[key])


@covering(setting=SETTINGS[2:], fuser=[0, 1], copy_bytes=[0, 1000])
def test_a_peer_stores_what_one_worker_has_fused(
    play, setting, fuser, copy_bytes
):
    scripts = [f"{TRAIN} {'fuse_in_place' * (x == fuser)}" for x in range(2)]
    values, told = play(setting, *scripts, copy_bytes=copy_bytes)
    assert_told(told, LEFT_OUT if copy_bytes else "has overwritten body.weight")
    assert_holds(values, TRAIN)


@covering(setting=SETTINGS, load=["assign", "assign_head"], then=["", "cast"])
def test_a_load_that_assigns_is_stored(play, setting, load, then):
    values, told = play(setting, f"{TRAIN} {load} {then}")
    assert_told(told, *[LEFT_OUT] * bool(then))
    assert_holds(values, f"{TRAIN} {load}")


@pytest.mark.parametrize("setting", SETTINGS[:4], ids=str)
def test_a_masked_layer_trains_and_saves(play, setting):
    values, told = play(setting, f"step mask {TRAIN}", checkpoint_steps=1)
    assert_told(told, LEFT_OUT)
    plain = expected(f"step mask {TRAIN}")
    plain["body.weight"] = plain.pop("body.weight_orig")
    del plain["body.weight_mask"]
    torch.testing.assert_close(values, plain)


def test_the_last_outer_step_takes_the_trained_weights(play):
    setting = "replicate", False
    options = {"local_steps": 4, "outer": outer_step_of_one}
    values, told = play(setting, f"{TRAIN} cast", **options)
    assert_told(told, LEFT_OUT)
    assert_holds(values, TRAIN)


def outer_step_of_one(anchors):
    return torch.optim.SGD(anchors, 1.0)


def train_shards_and_cast(address, name):
    from torch.distributed.fsdp import fully_shard

    model = Net()
    fully_shard(model.body)
    fully_shard(model.head)
    with paramo.connect(address) as cluster:
        script = start(cluster, name, model, dense="external")
        with warns_of_export():
            script.play(f"{TRAIN} cast close")


def test_a_cast_of_sharded_layers_is_an_export(ranks, address, name):
    ranks.run(1, train_shards_and_cast, address, name)
    assert_holds(stored(address, name), TRAIN)


def warns_of_export():
    return pytest.warns(remote.DifferenceWarning, match=LEFT_OUT)


def start(cluster, name, model=None, **options):
    model = model or Net()
    plain = torch.optim.SGD(model.parameters(), 0.1)
    optimizer = remote.distribute(model, plain, cluster, name=name, **options)
    return Script(model, optimizer)


@covering(dense=["servers", "allreduce"], export=list(EXPORTS)[:4])
def test_a_save_leaves_the_export_in_the_module(cluster, name, dense, export):
    def parts():
        found = *model.named_modules(), *model.named_parameters()
        kinds = [(x.dtype, x.data_ptr()) for x in model.head.buffers()]
        return [(k, id(x), getattr(x, "dtype", 0)) for k, x in found], kinds

    script = start(cluster, name, dense=dense).play(f"{TRAIN} {export}")
    model = script.model
    before = parts(), copy.deepcopy(model.norm.state_dict())
    with warns_of_export():
        script.play("checkpoint close")
    assert parts() == before[0]
    torch.testing.assert_close(
        model.norm.state_dict(), before[1], rtol=0, atol=0
    )


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_a_run_resumes_from_a_load_into_a_cast_model(cluster, name, dense):
    script = start(cluster, name, dense=dense, run="a")
    with (
        pytest.warns(remote.DifferenceWarning) as caught,
        pytest.raises(ZeroDivisionError),
        script.optimizer,
    ):
        script.play(f"{TRAIN} cast load fail")
    told = [str(x.message) for x in caught]
    assert_told(told, LEFT_OUT, "weights that were loaded")
    script = start(cluster, name, dense=dense, run="a").play("step close")
    assert_holds(script.model.values(), "load step")


def test_a_later_optimizers_table_is_no_export(cluster, address, name):
    model = Net()
    dense = torch.optim.SGD(model.dense(), 0.1)
    options = {"cluster": cluster, "name": name, "tables": []}
    with remote.distribute(model, dense, **options):
        rows = torch.optim.SGD(model.words.parameters(), 0.1)
        options |= {"name": f"{name}-rows", "tables": ["words"]}
        with remote.distribute(model, rows, **options) as optimizer:
            trained = Script(model, optimizer).play("step").model.values()
        model.zero_grad()
    assert not trained["words.weight"].equal(Net().words.weight)
    assert stored(address, name)["words.weight"].equal(trained["words.weight"])


class Averaging(Net):
    """Reassigns a buffer in each forward pass."""

    def forward(self, ids):
        self.norm.running_var = 0.99 * self.norm.running_var
        return super().forward(ids)


def scripted():
    if not hasattr(torch.jit, "script"):
        pytest.skip("this release has no TorchScript")
    model = Net()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # of TorchScript's deprecation
        model.norm = torch.jit.script(model.norm)
    return model


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
@pytest.mark.parametrize("build", [Averaging, scripted])
def test_a_cast_rounds_no_stored_buffer(cluster, address, name, dense, build):
    script = start(cluster, name, build(), dense=dense).play(TRAIN)
    trained = script.model.values()
    with warns_of_export():
        script.play("cast close")
    torch.testing.assert_close(stored(address, name), trained, rtol=0, atol=0)


def test_a_process_that_only_exports_changes_nothing(cluster, address, name):
    start(cluster, name, dense="allreduce").play(f"{TRAIN} close")
    remote.continue_run(name, cluster)
    with warns_of_export():
        start(cluster, name, Net(9), dense="allreduce").play("cast close")
    assert_holds(stored(address, name), TRAIN)


def test_an_optimizer_without_a_model_ignores_a_cast(cluster, name):
    def wrap(model):
        plain = torch.optim.SGD(model.dense(), 0.1)
        options = {"name": name, "existing": "resume"}
        return remote.DistributedOptimizer(plain, cluster, **options)

    script = Script(model := Net(), wrap(model)).play(TRAIN)
    trained = copy.deepcopy(model.dense())
    with warns_of_export():
        script.play("cast close")
    wrap(model := Net(9)).close()
    torch.testing.assert_close(model.dense(), trained, rtol=0, atol=0)


@pytest.mark.parametrize("dense", ["servers", "external"])
def test_a_start_names_the_layers_that_the_cluster_lacks(
    cluster, name, capsys, dense
):
    smaller = Net()
    smaller.norm = torch.nn.BatchNorm1d(3, track_running_stats=False)
    start(cluster, name, smaller, dense=dense).play(f"{TRAIN} close")
    capsys.readouterr()
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "the cluster already has weights")
        start(cluster, name, dense=dense, existing="resume").play("step close")
    notice = capsys.readouterr().err
    assert "weights: partly from the cluster" in notice
    assert "the cluster lacks norm.running_mean, norm.running_var" in notice


@covering(
    setting=[("bsp", False), ("bsp", True), *GROUPS],
    write=["clamp", "clamp_data", "shrink"],
    steps=[(3, 3), (3, 6), (6, 3)],
)
def test_a_usual_write_neither_warns_nor_stalls(play, setting, write, steps):
    """`work` gives a closing worker more patience than a rank has time."""
    values, told = play(setting, *(f"step {write} " * x for x in steps))
    assert not told
    plain = expected(f"step {write} " * max(steps))
    if setting[0] == "bsp" and steps[0] != steps[1]:  # either worker's buffers
        values = {k: x for k, x in values.items() if "running" not in k}
        del values["norm.num_batches_tracked"]
    torch.testing.assert_close(values, {k: plain[k] for k in values})


@pytest.mark.parametrize("placement", ["async", "no job", "bsp"])
def test_a_usual_write_waits_for_no_idle_peer(play, placement):
    loop = "step shrink " * 3
    _, told = play((placement, False), f"{loop} close meet", f"{loop} meet")
    assert not told


@pytest.mark.parametrize("placement", ["async", "no job"])
def test_a_usual_write_never_undoes_the_steps_of_a_peer(play, placement):
    loop = "step shrink " * 3
    scripts = f"{loop} meet meet", f"meet {loop} close meet"
    values, told = play((placement, False), *scripts)
    assert not told
    assert values["body.weight"].norm() < 0.7 * Net().body.weight.norm()


@covering(setting=SETTINGS[1:], loader=[0, 1])
def test_a_load_replaces_the_usual_write_of_a_peer(play, setting, loader):
    loop = "step clamp " * 3
    scripts = [f"{loop} {'load_head' * (x == loader)}" for x in range(2)]
    values, told = play(setting, *scripts)
    assert not told
    assert_holds(values, f"{loop} load_head")


def test_a_first_write_stalls_no_peer_that_makes_it_too(play):
    scripts = "step shrink", "step shrink " * 3
    values, _ = play(("bsp", False), *scripts)
    plain = expected(scripts[1])
    torch.testing.assert_close(values["body.weight"], plain["body.weight"])


@pytest.mark.parametrize("setting", SETTINGS[1:4], ids=str)
def test_a_worker_that_sits_out_undoes_no_step_with_its_write(play, setting):
    values, told = play(setting, *["epoch checkpoint epoch"] * 2)
    assert not told
    plain = expected("step shrink " * 8)
    torch.testing.assert_close(values["body.weight"], plain["body.weight"])


def test_a_worker_that_returns_within_an_epoch_stays_in_step(play):
    """A worker warns if its write overwrites a step of its peer."""
    _, told = play(("bsp", False), "stream", "stream")
    assert not told


@pytest.mark.parametrize("setting", SETTINGS[:4], ids=str)
def test_an_exit_stores_a_usual_write(play, setting):
    loop = "step shrink " * 3
    values, told = play(setting, f"{loop} exit")
    assert not told
    assert_holds(values, loop)
