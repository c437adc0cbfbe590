"""A model's second day: copies, resumes, changes and earlier releases."""

import copy
import itertools
import os
import random
import subprocess
import time
from pathlib import Path

import pytest
from support import young_cluster
from support.local_cluster import PatientCluster
from support.rank_pool import RankPool
from support.waiting import wait_until

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

import released_models  # noqa: E402
from life_machine import PLACEMENTS, Machine  # noqa: E402
from support.combinations import covering  # noqa: E402
from support.replicas import await_save  # noqa: E402
from torch import nn, optim  # noqa: E402

from paramo.torch import (  # noqa: E402
    DifferenceWarning,
    Embedding,
    attach,
    building,
    continue_run,
    distribute,
    replicate,
)

young_clusters, address, cluster = young_cluster.FIXTURES

IDS = torch.arange(6)
SETTINGS = [
    (placement, prefetch, workers)
    for placement in PLACEMENTS
    for prefetch in ([False] if placement == "replicate" else [False, True])
    for workers in (1, 2)
]
# The machine checks the results that these warn about.
EXPECTED_WARNINGS = pytest.mark.filterwarnings(
    "ignore:.*but the tables may have others",
    "ignore:running statistics differ between workers",
    "ignore:run .* took no step, so it stays unfinished",
    "ignore:.* holds a NaN",
    "ignore:the cluster keeps the trained weights",
    "ignore:.* now has its own table",
)


def first_seed():
    seed = int(os.environ.get("PARAMO_SEED", random.randrange(10**6)))
    print(f"PARAMO_SEED={seed}")
    return seed


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


@pytest.fixture(scope="module")
def reader(tmp_path_factory):
    pool = RankPool(tmp_path_factory.mktemp("reader"), "life_model")
    yield pool
    pool.close()


@pytest.fixture
def make_machine(address, tmp_path, reader):
    def make(seed, *setting):
        return Machine(address, tmp_path / str(seed), reader, seed, *setting)

    return make


@EXPECTED_WARNINGS
@pytest.mark.soak
@pytest.mark.parametrize("setting", SETTINGS, ids=str)
def test_sequences_of_actions_match_pytorch(make_machine, setting):
    make_machine(SETTINGS.index(setting), *setting).run(11)


@EXPECTED_WARNINGS
@pytest.mark.parametrize("placement", PLACEMENTS)
def test_runs_and_served_versions_match_pytorch(make_machine, placement):
    """Two workers; all runs but the first have labels."""
    after_nan = "resume" * (placement == "replicate")
    actions = f"""
        change_rate train publish snapshot delete_open abandon switch_saves
        new_run switch_prefetch freeze train unfreeze evaluate save load attach
        fail resume train close retry switch_saves
        reset switch_prefetch nan_batch {after_nan} interrupt
        resume serve abandon
        resume publish promote kill rollback resume_version resume
        change_and_train change_and_close
    """
    seed = 100 + PLACEMENTS.index(placement)
    machine = make_machine(seed, placement, False, 2)
    machine.run(0, actions.split(), labels=[None])


@EXPECTED_WARNINGS
@pytest.mark.parametrize("placement", PLACEMENTS)
def test_changes_and_copies_match_pytorch(make_machine, placement):
    """One worker, whose runs have no labels."""
    actions = """
        train attach switch_prefetch train refresh snapshot abandon switch_saves
        adapt train kill resume_other_model roll_back rename
        resume change_and_save copy change_and_close restore
    """
    seed = 200 + PLACEMENTS.index(placement)
    machine = make_machine(seed, placement, False, 1)
    machine.run(0, actions.split(), labels=[None])


@EXPECTED_WARNINGS
@pytest.mark.parametrize(
    ("placement", "workers"), [("servers", 1), ("hybrid", 2)]
)
def test_shared_tables_and_checkpoints_match_pytorch(
    make_machine, placement, workers
):
    actions = """
        train snapshot close share save train evaluate_checkpoint close
        roll_back rename switch_checkpoints share train save train
        evaluate_checkpoint undo train close share train save load train close
        share train close reset train close share train close adapt train
    """
    machine = make_machine(300 + workers, placement, False, workers)
    machine.run(0, actions.split(), labels=["first"])


@EXPECTED_WARNINGS
@covering(placement=PLACEMENTS, workers=[1, 2], label=[None, "first"])
def test_exports_interrupts_and_reruns_match_pytorch(
    make_machine, placement, workers, label
):
    actions = """
        train rerun interrupt_loop export_and_fail resume rerun_with_reset
        interrupt_loop rerun export_and_close resume export_and_save
    """
    seed = 400 + 10 * PLACEMENTS.index(placement) + 2 * workers + bool(label)
    machine = make_machine(seed, placement, False, workers)
    machine.run(0, actions.split(), labels=[label])


@EXPECTED_WARNINGS
def soak_sequences_of_actions_match_pytorch(make_machine):
    end = time.monotonic() + float(os.environ.get("PARAMO_SOAK_SECONDS", 1800))
    first = first_seed()
    for seed in itertools.count(first):
        setting = SETTINGS[seed % len(SETTINGS)]
        make_machine(seed, *setting).run(actions=50)
        if time.monotonic() > end:
            break
    print(f"{seed - first + 1} sequences of 50 actions")


class Shop(nn.Module):
    def __init__(self, seed=0, width=4, features=("goods",), rows=6, dim=4):
        super().__init__()
        torch.manual_seed(seed)
        self.rows = nn.ModuleDict(
            {x: nn.Embedding(rows, dim) for x in features}
        )
        self.norm = nn.BatchNorm1d(4)
        self.hidden = nn.Linear(4, width)

    def forward(self, ids):
        rows = sum(table(ids)[:, :4] for table in self.rows.values())
        return self.hidden(self.norm(rows)).square().mean()


def adagrad(model):
    return optim.Adagrad(model.parameters(), 0.1, eps=1e-2)


def train(model, *optimizers, steps=3):
    for _ in range(steps):
        model.zero_grad()
        model(IDS).backward()
        for optimizer in optimizers:
            optimizer.step()
    return state(model)


def state(model):
    return copy.deepcopy(model.state_dict())


def served(client, name, model=None):
    attach(model := model or Shop(9), name, client)
    return state(model)


def day(client, name, model, make=adagrad, steps=3, **options):
    """Returns the state at the start and at the end."""
    with distribute(model, make(model), client, name=name, **options) as run:
        return state(model), train(model, run, steps=steps)


def test_a_copy_of_a_meta_table_has_the_same_initial_rows(client, name):
    def build():
        model = Shop()
        with building():
            model.rows["goods"] = nn.Embedding(10**9, 4)
        return model

    far, source, other = torch.tensor([10**8]), build(), build()
    with distribute(source, adagrad(source), client, name=name) as optimizer:
        optimizer.step()
        client.models.copy(name, f"{name}-b")
    options = {"name": f"{name}-b", "existing": "resume"}
    with distribute(other, adagrad(other), client, **options):
        assert other.rows["goods"](far).equal(source.rows["goods"](far))


@pytest.mark.parametrize("rule", [None, paramo.SGD(1)], ids=["plain", "own"])
def test_a_copy_has_its_own_explicitly_named_tables(client, name, rule):
    def run(model_name):
        options = {"cluster": client, "name": name, "init": paramo.Zeros()}
        model = Embedding(None, 2, rule=rule, **options)
        whole = nn.ModuleList([model, nn.Linear(1, 1)])
        plain = optim.SGD(whole.parameters(), 1)
        options = {"name": model_name, "existing": "resume"}
        with distribute(whole, plain, client, **options) as optimizer:
            model(IDS[:1]).sum().backward()
            optimizer.step()
            return model(IDS[:1])[0, 0].item()

    assert run(f"{name}-a") == -1
    client.models.copy(f"{name}-a", f"{name}-b")
    assert [run(f"{name}-b"), run(f"{name}-b")] == [-2, -3]
    assert run(f"{name}-a") == -2


def test_a_closed_module_trains_under_another_name(client, name):
    model, plain = Shop(), Shop()
    first = day(client, name, model)[1]
    train(plain, adagrad(plain))
    second = day(client, f"{name}-b", model)[1]
    torch.testing.assert_close(second, train(plain, adagrad(plain)))
    torch.testing.assert_close(served(client, name), first)
    # A new optimizer with a reset has new moments, as in PyTorch.
    third = day(client, f"{name}-b", model, existing="reset")[1]
    torch.testing.assert_close(third, train(plain, adagrad(plain)))


@pytest.mark.parametrize("left_out", ["hidden", "rows"])
def test_parameters_outside_the_optimizer_resume(client, name, left_out):
    def rest(model):
        getattr(model, left_out).requires_grad_(not frozen)
        named = model.named_parameters()
        kept = [p for key, p in named if not key.startswith(left_out)]
        return optim.Adagrad(kept, 0.1, eps=1e-2)

    last = day(client, name, Shop(1))[1]
    for frozen in (False, True):  # noqa: B007
        start, end = day(client, name, Shop(2), rest, 1, existing="resume")
        torch.testing.assert_close(start, last)
        torch.testing.assert_close(served(client, name), end)
        start, last = day(client, name, Shop(3), steps=1, existing="resume")
        torch.testing.assert_close(start, end)


def test_a_frozen_embedding_becomes_a_table_with_its_values(client, name):
    def head(model):
        model.rows.requires_grad_(False)
        return optim.SGD(model.hidden.parameters(), 0.1)

    def whole(model):
        return optim.SGD(model.parameters(), 0.1)

    first = day(client, name, Shop(1), head)[1]
    start, end = day(client, name, Shop(2), whole, existing="resume")
    torch.testing.assert_close(start, first)
    torch.testing.assert_close(served(client, name), end)


def test_a_rollback_ignores_tensors_that_came_later(client, name, tmp_path):
    plain, model = Shop(), Shop()
    optimizer = adagrad(plain)
    for each in (plain, model):
        each.hidden.requires_grad_(False)
    train(plain, optimizer)
    plain.hidden.requires_grad_(True)
    expected = train(plain, optimizer)
    day(client, name, model)
    client.snapshot("before", tmp_path, models=[name])
    for seed in (1, 2):
        end = day(client, name, Shop(seed), existing="resume")[1]
        torch.testing.assert_close(end, expected)
        client.restore("before", tmp_path, overwrite=True, jobs=False)


def test_a_rollback_ignores_untrained_tensors_too(client, name, tmp_path):
    def sgd(model):
        return optim.SGD(model.parameters(), 0.1)

    day(client, name, Shop())
    client.snapshot("before", tmp_path, models=[name])
    day(client, name, Shop(), sgd, steps=0, existing="adapt")
    client.restore("before", tmp_path, overwrite=True, jobs=False)
    trained = day(client, name, Shop(), existing="resume")[1]
    start, _ = day(client, name, Shop(1), sgd, existing="adapt")
    torch.testing.assert_close(start, trained)


def test_an_outdated_trainer_saves_nothing_over_a_rollback(
    address, client, name, tmp_path
):
    model = Shop()
    with distribute(model, adagrad(model), client, name=name) as optimizer:
        expected = train(model, optimizer)
        client.snapshot("before", tmp_path, models=[name])
        train(model, optimizer)
        await_save(optimizer)
        with paramo.connect(address) as other:
            other.restore("before", tmp_path, overwrite=True, jobs=False)
    torch.testing.assert_close(served(client, name), expected)


def lose_lease(optimizer):
    """Makes the coordinator forget a trainer, as a long suspension does."""
    optimizer._paramo_run.state.listing.close(TimeoutError())


def test_a_trainer_never_writes_to_the_successor_of_its_name(client, name):
    promoted = day(client, f"{name}-b", Shop(1))[1]
    model = Shop()
    options = {"name": name, "checkpoint_steps": 1}
    with distribute(model, adagrad(model), client, **options) as optimizer:
        train(model, optimizer)
        await_save(optimizer)
        lose_lease(optimizer)
        client.models.rename(name, f"{name}-old")
        client.models.rename(f"{name}-b", name)
        with pytest.raises(paramo.FailedPrecondition, match="was renamed"):
            train(model, optimizer)
    torch.testing.assert_close(served(client, name), promoted)


def test_a_deleted_model_does_not_block_its_connection(client, name):
    model = Shop()
    with distribute(model, adagrad(model), client, name=name) as optimizer:
        lose_lease(optimizer)
        client.models.delete(name)
        rows = model.rows["goods"](IDS)
        for _ in range(2):
            with pytest.raises(paramo.NotFound, match="dropped or replaced"):
                rows.sum()
        with pytest.raises(paramo.NotFound, match="dropped or replaced"):
            model.rows["goods"].weight.sum()
    plain = Shop()
    end = day(client, f"{name}-b", Shop())[1]
    torch.testing.assert_close(end, train(plain, adagrad(plain)))


def test_adaptations_can_be_rolled_back(client, name, tmp_path):
    first = day(client, name, Shop())[1]
    client.snapshot("before", tmp_path, models=[name])
    for size in (8, 16):
        day(client, name, Shop(width=size, dim=size), sgd, 1, existing="adapt")
    client.restore("before", tmp_path, models=[name], overwrite=True)
    start, _ = day(client, name, Shop(1), existing="resume")
    torch.testing.assert_close(start, first)
    start, _ = day(client, name, Shop(1, width=32), existing="adapt")
    assert start["hidden.weight"].equal(Shop(1, width=32).hidden.weight)


def test_resuming_nothing_names_similar_models(client, name, capsys):
    day(client, f"{name}-ranker", Shop())
    day(client, f"{name}-rankr", Shop(), existing="resume")
    assert (
        f"starts anew; the cluster has {name}-ranker" in capsys.readouterr().err
    )


def test_a_frozen_layer_resumes_by_position(client, name):
    first = day(client, name, Shop())[1]
    client.drop(f"{name}.model")  # release 0.2.0 wrote none
    model = Shop(1)
    model.hidden.requires_grad_(False)
    start, _ = day(client, name, model, existing="resume")
    torch.testing.assert_close(start["hidden.weight"], first["hidden.weight"])


def test_closing_the_connection_saves_the_buffers(address, client, name):
    model = Shop()
    with paramo.connect(address) as own:
        optimizer = distribute(model, adagrad(model), own, name=name)
        expected = train(model, optimizer, steps=7)
    torch.testing.assert_close(served(client, name), expected)
    assert client.models.show(name)["step"] == 7


def two_optimizers(model):
    dense = [*model.norm.parameters(), *model.hidden.parameters()]
    rows = optim.Adagrad(model.rows.parameters(), 0.1, eps=1e-2)
    return [rows, optim.Adam(dense, 0.1, eps=1e-2)]


@pytest.mark.parametrize("order", [1, -1])
def test_several_optimizers_share_one_model(client, name, order):
    def run(model_name, seed, existing):
        model = Shop(seed)
        wrapped = [
            distribute(model, plain, client, name=own, existing=existing)
            for plain, own in zip(
                two_optimizers(model)[::order],
                [model_name, f"{name}-head"],
                strict=True,
            )
        ]
        result = train(model, *wrapped, steps=1)
        for optimizer in wrapped:
            optimizer.close()
        return result

    plain = Shop()
    optimizers = two_optimizers(plain)
    first, second = (train(plain, *optimizers, steps=1) for _ in range(2))
    torch.testing.assert_close(run(name, 0, None), first)
    client.models.copy(name, f"{name}-b")
    torch.testing.assert_close(run(f"{name}-b", 1, "resume"), second)
    torch.testing.assert_close(run(f"{name}-b", 0, "reset"), first)
    for alias in (name, f"{name}-head"):
        torch.testing.assert_close(served(client, alias), first)
    torch.testing.assert_close(run(name, 2, "resume"), second)
    torch.testing.assert_close(run(name, 0, "reset"), first)


def sgd(model):
    return optim.SGD(model.parameters(), 0.1)


BF16 = {"table_options": {"storage": "bf16"}}


# Each change has the new shape and options, the name in a refused resume, the
# prefix of the new tensors, and a part of the report. It adds to those before.
CHANGES = {
    "shapes": [
        ({"width": 8}, {}, "hidden.weight", "hidden", "([4, 4] to [8, 4])"),
        ({"dim": 8}, {}, "rows.goods", "rows", "now 8 wide"),
        ({"features": ("goods", "ads")}, {}, "", "rows.ads", "rows.ads.weight"),
        ({"features": ("ads", "b")}, {}, "", "rows.b", "removed: rows.goods"),
        ({}, {"make": sgd}, "", "-", "adagrad to sgd"),
    ],
    "storage": [({}, BF16, "rows.goods.weight", "-", "f32 to bf16")],
    "tables": [
        ({}, {"tables": []}, "rows.goods.weight", "-", "converted: rows.goods")
    ],
}


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
@pytest.mark.parametrize("changes", CHANGES)
def test_a_changed_model_keeps_what_fits(client, name, capsys, dense, changes):
    def run(model, existing):
        continue_run(name, client)
        given = {"existing": existing, "dense": dense, "steps": 1}
        return day(client, name, model, **given, **options)

    last, shape, options = day(client, name, Shop(), dense=dense)[1], {}, {}
    for new_shape, new_options, named, new, report in CHANGES[changes]:
        stored, shape = Shop(9, **shape), shape | new_shape
        options |= new_options
        if named:
            with pytest.raises(
                paramo.ParamoError, match=f'(?s){named}.*"adapt"'
            ):
                run(Shop(1, **shape), "resume")
            torch.testing.assert_close(served(client, name, stored), last)
        own = state(model := Shop(1, **shape))
        start, end = run(model, "adapt")
        assert report in capsys.readouterr().out
        expected = {k: own[k] if k.startswith(new) else last[k] for k in own}
        tolerance = 1e-2 if new_options is BF16 else 0
        torch.testing.assert_close(start, expected, rtol=tolerance, atol=0)
        again, last = run(Shop(2, **shape), "resume")
        torch.testing.assert_close(again, end)
        tables = {x["name"] for x in client.tables() if f"{name}." in x["name"]}
        assert tables == set(client.models.show(name)["tables"])


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_a_dense_embedding_keeps_its_rows_as_it_grows(client, name, dense):
    options = {"dense": dense, "tables": []}
    first = day(client, name, Shop(), **options)[1]["rows.goods.weight"]
    continue_run(name, client)
    own = state(model := Shop(1, rows=9))["rows.goods.weight"]
    start, _ = day(client, name, model, existing="adapt", **options)
    assert start["rows.goods.weight"].equal(torch.cat([first, own[6:]]))


def test_workers_adapt_to_an_optimizer_of_fewer_parameters(client, name):
    def run(model, trained, **options):
        options |= {"name": name, "checkpoint_steps": 9}
        with replicate(model, adagrad(trained), client, **options) as optimizer:
            result = state(model), train(model, optimizer)
        continue_run(name, client)
        return result

    first = run(model := Shop(), model)[1]
    with pytest.raises(paramo.InvalidArgument, match="groups have other"):
        run(model := Shop(1), model.hidden)
    start, _ = run(model := Shop(1), model.hidden, existing="adapt")
    torch.testing.assert_close(start, first)


def test_workers_match_moments_by_name_and_adapt_options(client, name):
    def run(model, order, eps, existing):
        plain = optim.Adagrad(list(model.parameters())[::order], 0.1, eps=eps)
        options = {"dense": "allreduce", "existing": existing, "name": name}
        with distribute(model, plain, client, tables=[], **options) as wrapped:
            result = train(model, wrapped)
        continue_run(name, client)
        return result

    oracle = adagrad(plain := Shop())
    train(plain, oracle)
    run(Shop(), 1, 1e-2, None)
    expected = train(plain, oracle)
    torch.testing.assert_close(run(Shop(1), -1, 1e-2, "resume"), expected)
    oracle.param_groups[0]["eps"] = 0.5
    expected = train(plain, oracle)
    torch.testing.assert_close(run(Shop(2), 1, 0.5, "adapt"), expected)


def test_an_unchanged_model_adapts_without_a_difference(client, name):
    plain = Shop()
    expected = train(plain, adagrad(plain), steps=6)
    day(client, name, Shop(), existing="adapt")
    end = day(client, name, Shop(1), existing="adapt")[1]
    torch.testing.assert_close(end, expected)


def test_a_rejected_gradient_names_its_parameter(client, name):
    model = Shop()
    with distribute(model, adagrad(model), client, name=name) as optimizer:
        model.hidden.bias.grad = torch.full((4,), torch.nan)
        with pytest.raises(paramo.InvalidArgument, match="hidden.bias: "):
            optimizer.step()


def test_options_differ_by_table(client, name):
    model = Shop(features=("goods", "ads"))
    with pytest.raises(paramo.InvalidArgument, match="'adds'.*names no table"):
        day(client, name, model, table_options={"adds": {"storage": "bf16"}})
    options = {"storage": "f16", "rows.a*": {"storage": "bf16"}}
    day(client, name, model, table_options=options)
    assert client.table(f"{name}.rows.rows.ads").storage == "bf16"
    assert client.table(f"{name}.rows.rows.goods").storage == "f16"


def test_a_resumed_run_alters_the_limits_that_it_names(client, name):
    def start(existing="resume", **options):
        model = nn.Embedding(5000, 4, padding_idx=0)
        return model, distribute(
            model,
            optim.SGD(model.parameters(), 1),
            client,
            name=name,
            existing=existing,
            table_options=options,
        )

    def limits():
        [found] = [x for x in client.tables() if x["name"] == table.name]
        return found["admit_after"], found["max_rows"]

    model, optimizer = start(None)
    with optimizer:
        model(IDS[1:]).sum().backward()
        optimizer.step()
        trained = model(IDS).detach().clone()
        table = model._rows.table
        client.alter(table.name, max_rows=640)
        wait_until(lambda: sum(len(x.keys) for x in table.scan()) <= 640)
        assert table.read([0]).state["count"] == 0
        assert model(IDS).equal(trained)
    for options, expected in [
        ({}, (1, 640)),
        ({"max_rows": 1280}, (1, 1280)),
        ({"admit_after": 9, "init": paramo.Normal(1)}, (9, 1280)),
        ({"admit_after": 1, "max_rows": 0}, (1, 0)),
    ]:
        assert sum(len(x.keys) for x in table.scan()) <= 640
        model, optimizer = start(**options)
        with optimizer:
            assert model(IDS).equal(trained)
            assert limits() == expected


def test_a_later_row_limit_keeps_the_models_scale(client, name):
    for existing, std in (None, 0.01), ("resume", 1), ("adapt", 0.3):
        model = nn.Embedding(5000, 8)
        nn.init.normal_(model.weight, std=std)
        plain = optim.SGD(model.parameters(), 0.01)
        with distribute(
            model, plain, client, name=name, existing=existing
        ) as optimizer:
            model(IDS).sum().backward()
            optimizer.step()
            table = model._rows.table
            client.alter(table.name, max_rows=640)
            wait_until(lambda t=table: sum(len(x.keys) for x in t.scan()) < 641)
            assert 0.009 < model(torch.arange(5000)).std() < 0.011


def test_admission_and_expiry_keep_the_models_scale(client, name):
    def start(seed, existing):
        torch.manual_seed(seed)
        model = nn.Embedding(1000, 8)
        nn.init.normal_(model.weight, std=0.01)
        options = {"admit_after": 2, "expire_after": 3600 if seed < 2 else 1}
        options["init"] = paramo.Normal(0.01)
        plain = optim.SGD(model.parameters(), 1)
        given = {"name": name, "existing": existing, "table_options": options}
        return model, distribute(model, plain, client, **given)

    def push(model, optimizer):
        optimizer.zero_grad()
        model(IDS[:1]).sum().backward()
        optimizer.step()

    model, optimizer = start(0, None)
    first = model(torch.arange(1000)).detach().clone()
    assert first.std().item() == pytest.approx(0.01, rel=0.1)
    push(model, optimizer)
    assert model(IDS[:1]).equal(first[:1])
    optimizer.close()
    model, optimizer = start(1, "resume")
    push(model, optimizer)
    torch.testing.assert_close(model(IDS[:1]).clone(), first[:1] - 1)
    optimizer.close()
    model, optimizer = start(2, "adapt")
    wait_until(lambda: model(IDS[:1]).abs().max() < 0.1)
    optimizer.close()


def test_resuming_a_table_by_its_module_name_is_reported(client, name):
    day(client, name, Shop(features=(name,)))
    options = {"cluster": client, "name": f"rows.{name}", "existing": "resume"}
    with pytest.warns(DifferenceWarning, match=f"has {name}.rows.rows.{name}"):
        Embedding(6, 4, **options)(IDS)


def test_replicate_does_not_replace_a_model_of_another_placement(client, name):
    first = day(client, name, Shop())[1]
    model = Shop(1)
    with pytest.raises(paramo.InvalidArgument, match='dense="servers"'):
        replicate(model, adagrad(model), client, name=name, existing="resume")
    with replicate(model, adagrad(model), client, name=name, existing="adapt"):
        torch.testing.assert_close(state(model), first)
    torch.testing.assert_close(served(client, name), first)


def unpack(release, directory):
    archive = Path(__file__).parents[3] / f"compat/{release}-torch.tar.xz"
    subprocess.run(["tar", "-xof", archive, "-C", directory], check=True)


@pytest.mark.parametrize("release", ["a2f3b90", "d2cd986c"])
def test_models_of_earlier_releases_are_adopted(tmp_path, release):
    unpack(release, tmp_path)
    with paramo.connect(PatientCluster(shards=2)) as cluster:
        cluster.restore("models", tmp_path, jobs=False)
        cluster.restore("models", tmp_path, prefix="trial.")
        if release == "d2cd986c":
            released_models.check(cluster, release, "trial.", resumes=1)
        released_models.check(cluster, release)
        names = [table["name"] for table in cluster.tables()]
        assert not [x for x in names if x.endswith((".layout", ".replica"))]
        if release == "d2cd986c":  # a rollback wins over the newer records
            cluster.restore("models", tmp_path, overwrite=True, jobs=False)
            released_models.check(cluster, release)


@pytest.mark.parametrize("released", [False, True])
def test_a_damaged_save_is_never_loaded(tmp_path, released):
    with paramo.connect(PatientCluster(shards=1)) as cluster:
        if released:
            unpack("d2cd986c", tmp_path)
            cluster.restore("models", tmp_path, jobs=False)
        else:
            released_models.run(cluster, "replicate", 0)
        table = cluster.table(f"replicate.{'replica' if released else 'model'}")
        for keys, values, _ in table.scan():
            table.assign(keys[keys >= 2**32], values[keys >= 2**32] * 0 + 7)
        model = released_models.build("replicate", 1)[0]
        with pytest.raises(paramo.DataLoss):
            attach(model, "replicate", cluster)
