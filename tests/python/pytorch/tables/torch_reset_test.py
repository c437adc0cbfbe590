"""A trained table of any size starts anew, and its moments stay."""

import copy
import functools
import subprocess

import paramo
import pytest
from paramo.local import binary
from support.combinations import covering_pairs
from support.jobs import run_workers
from support.rank_pool import RankPool

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from pytorch.fixtures import reset_model  # noqa: E402
from pytorch.fixtures.reset_model import (  # noqa: E402
    BATCHES,
    HUGE,
    IDS,
    PLACEMENTS,
    STD,
    UNUSED,
    Net,
    plain_rows,
    start,
    train,
)
from torch import nn, optim  # noqa: E402

close = functools.partial(torch.testing.assert_close, atol=1e-4, rtol=1e-4)
placed = pytest.mark.parametrize("placement", PLACEMENTS)


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


@pytest.fixture(scope="module")
def ranks(tmp_path_factory):
    pool = RankPool(tmp_path_factory.mktemp("ranks"), reset_model.__name__)
    yield pool
    pool.close()


def assert_drawn(rows, std, mean=0.0):
    """Allows five standard errors."""
    error = 5 * std / rows.numel() ** 0.5
    assert float(rows.mean()) == pytest.approx(mean, abs=error)
    assert float(rows.std()) == pytest.approx(std, abs=error)


def staging_tables(cluster, name):
    names = (table["name"] for table in cluster.tables())
    return [x for x in names if x.startswith(f"{name}.") and ".reset-" in x]


@placed
@pytest.mark.parametrize("is_hashed", [False, True])
def test_epochs_equal_those_of_pytorch(client, name, placement, is_hashed):
    table = None
    if is_hashed:
        init = paramo.Normal(STD)
        table = remote.Embedding(None, 4, cluster=client, name=name, init=init)
    model, optimizer = start(client, name, Net(table), **PLACEMENTS[placement])
    starts = []
    with optimizer:
        for _ in range(3):
            earlier = model.rows(UNUSED)
            model.table.reset_parameters()
            assert_drawn(model.rows(UNUSED) - earlier, STD * 2**0.5)
            assert_drawn(model.rows(), STD)
            starts.append(model.rows())
            train(model, optimizer, optimizer.prefetch(BATCHES))
        close(model.rows(), plain_rows(*starts))
    assert not staging_tables(client, name)


def test_sparse_adam_keeps_its_moments_and_its_count(client, name):
    table = remote.Embedding(HUGE, 4, cluster=client, name=name)
    twin = nn.Embedding(len(IDS), 4, sparse=True)
    theirs = optim.SparseAdam(twin.parameters(), 0.1)
    plain = optim.SparseAdam(table.parameters(), 0.1)
    with remote.distribute(table, plain, client, name=name) as ours:
        for _ in range(2):
            nn.init.uniform_(table.weight, 1, 2)
            twin.weight.data.copy_(table(IDS).detach())
            for module, optimizer in (table, ours), (twin, theirs):
                train(lambda x, f=module: f(x).square().sum(), optimizer)
        close(table(IDS), twin(IDS))


@pytest.mark.parametrize("staleness", [0, 2])
def test_a_prefetching_loop_gets_no_old_rows(client, name, staleness):
    model, optimizer = start(client, name)
    with optimizer:
        loop = optimizer.prefetch([IDS] * 8, staleness=staleness)
        for step, ids in enumerate(loop):
            if step == 4:
                nn.init.constant_(model.table.weight, 7)
            rows = model.table(ids)
            assert bool((rows > 4).all()) == (step >= 4)
            optimizer.zero_grad()
            rows.sum().backward()
            optimizer.step()


@pytest.mark.parametrize("before_backward", [False, True])
def test_a_pending_gradient_reaches_the_new_rows(client, name, before_backward):
    model, optimizer = start(client, name)
    with optimizer:
        loss = model.table(IDS).sum()
        if not before_backward:
            loss.backward()
        nn.init.zeros_(model.table.weight)
        if before_backward:
            loss.backward()
        optimizer.step()
        close(model.rows(), torch.full((len(IDS), 4), -0.5))


@pytest.mark.parametrize("count", [3000, HUGE])
@pytest.mark.parametrize("std", [None, STD])
def test_reset_parameters_takes_the_given_init(client, name, count, std):
    init = std and paramo.Normal(std)
    if count == HUGE:
        table = remote.Embedding(
            count, 4, 1, cluster=client, name=name, init=init
        )
        options = {}
    else:
        table = nn.Embedding(count, 4, 1)
        options = {"table_options": {"init": init}}
    model, optimizer = start(client, name, Net(table), **options)
    with optimizer:
        nn.init.normal_(table.weight, std=5)
        assert model.rows(IDS[1]).all()
        train(model, optimizer)
        table.reset_parameters()
        assert_drawn(model.rows(UNUSED), std or 1)
        assert not model.rows(IDS[1]).any()


def test_a_reset_before_the_start_discards_written_rows(client, name):
    init = paramo.Constant(3)
    table = remote.Embedding(HUGE, 4, 0, cluster=client, name=name, init=init)
    with torch.no_grad():
        table.weight[:2] = 9
    table.reset_parameters()
    model, optimizer = start(client, name, Net(table))
    with optimizer:
        assert model.rows(IDS[:2]).tolist() == [[0] * 4, [3] * 4]


def test_another_distribution_outlasts_the_run(client, name):
    limits = {"table_options": {"max_rows": 1000}}
    model, optimizer = start(client, name, **limits)
    with optimizer:
        train(model, optimizer)
        nn.init.uniform_(model.table.weight, 2, 3)
        drawn = model.rows(UNUSED)
        assert_drawn(drawn, 12**-0.5, 2.5)
        close(copy.deepcopy(model).rows(UNUSED), drawn)
    assert client.table(f"{name}.rows.table")._limits().max_rows == 1000
    model, optimizer = start(client, name, existing="resume", **limits)
    with optimizer:
        close(model.rows(UNUSED), drawn)
    other = {"init": paramo.Normal(9)}
    with pytest.raises(paramo.SchemaMismatch, match="initializer"):
        start(client, name, existing="resume", table_options=other)
    other = {"storage": "bf16"}
    model, optimizer = start(
        client, name, existing="adapt", table_options=other
    )
    with optimizer:
        assert_drawn(model.rows(UNUSED), 12**-0.5, 2.5)


def test_ftrl_does_not_return_to_its_old_values(client, name):
    rule = paramo.FTRL()
    init = paramo.Zeros()
    table = remote.Embedding(
        None, 4, cluster=client, name=name, rule=rule, init=init
    )
    model, optimizer = start(client, name, Net(table))
    with optimizer:
        train(model, optimizer)
        table.reset_parameters()
        assert not list(client.table(name).scan())


@pytest.mark.parametrize("placement", ["job", "hybrid"])
def test_two_workers_reset_once(address, name, placement):
    def work(cluster, number):
        options = PLACEMENTS[placement] | {"workers": 2}
        model, optimizer = start(cluster, name, **options)
        seen = []
        with optimizer:
            for _ in range(3):
                model.table.reset_parameters()
                seen.append(model.rows())
                own = [ids[number::2] for ids in BATCHES]
                train(model, optimizer, optimizer.prefetch(own))
            return [*seen, model.rows()]

    first, second = run_workers(address, 2, work)
    close(first, second)
    close(first[-1], plain_rows(*first[:-1]))


@pytest.mark.parametrize("sync", [paramo.Async(), paramo.SSP(1)], ids=repr)
def test_a_slow_worker_erases_no_step(address, cluster, name, sync):
    def work(client, _):
        model, optimizer = start(client, name, workers=2, sync=sync)
        with optimizer:
            while optimizer.epoch < 3:
                nn.init.zeros_(model.table.weight)
                for ids in optimizer.batches(remote.Sampler(len(IDS), 1)):
                    optimizer.zero_grad()
                    model.table(torch.as_tensor(ids)).sum().backward()
                    optimizer.step()

    run_workers(address, 2, work)
    rows = torch.from_numpy(cluster.table(f"{name}.rows.table").pull(IDS))
    close(rows, torch.full_like(rows, -0.5 / 3**0.5))  # Adagrad's third step


@pytest.mark.filterwarnings("ignore:only 1 of 2 workers")
@pytest.mark.parametrize("placement", ["job", "hybrid"])
def test_a_reset_on_one_worker_is_refused(address, name, placement):
    def work(cluster, number):
        options = PLACEMENTS[placement] | {"workers": 2}
        model, optimizer = start(cluster, name, **options)
        with optimizer:
            before = model.rows(UNUSED)
            train(model, optimizer)
            if number == 0:
                with pytest.raises(paramo.FailedPrecondition, match="not all"):
                    model.table.reset_parameters()
            train(model, optimizer)
            close(model.rows(UNUSED), before)

    run_workers(address, 2, work)


@pytest.mark.parametrize("placement", ["job", "hybrid"])
def test_a_failed_reset_fails_on_every_worker(address, name, placement):
    def work(cluster, _):
        options = PLACEMENTS[placement] | {"workers": 2}
        model, optimizer = start(cluster, name, **options)
        with optimizer:
            train(model, optimizer)
            before = model.rows()
            with pytest.raises(paramo.ParamoError) as error:
                nn.init.constant_(model.table.weight, float("nan"))
            close(model.rows(), before)
            train(model, optimizer)
        return type(error.value)

    errors = set(run_workers(address, 2, work))
    assert errors == {paramo.InvalidArgument, paramo.FailedPrecondition}


def test_a_job_resets_without_its_first_worker(address, cluster, name):
    def work(client, _):
        model, optimizer = start(client, name, workers=2, sync=paramo.BSP())
        with optimizer:
            train(model, optimizer)
            if optimizer.job.rank == 0:
                return
            train(model, optimizer)
            nn.init.ones_(model.table.weight)

    run_workers(address, 2, work)
    assert (cluster.table(f"{name}.rows.table").pull(IDS) == 1).all()


def test_ranks_under_ddp_reset_once(ranks, address, name):
    first, second = ranks.run(2, reset_model.epochs_on_rank, address, name)
    close(first, second)
    close(first[-1], plain_rows(*first[:-1]))


@placed
def test_each_version_has_its_own_rows(client, name, placement, tmp_path):
    model, optimizer = start(client, name, **PLACEMENTS[placement])
    ids = torch.cat([IDS, UNUSED])
    expected = []
    with optimizer:
        for _ in range(2):
            train(model, optimizer)
            expected.append(model.rows(ids))
            optimizer.publish(tmp_path)  # the reset must wait for it
            model.table.reset_parameters()
        expected.append(model.rows(ids))
        optimizer.publish(tmp_path).result()
    for number, rows in enumerate(expected, 1):
        served = Net()
        with remote.attach(served, name, store=tmp_path, version=number):
            close(served.rows(ids), rows)


def test_an_attached_model_follows_the_reset(client, cluster, name):
    model, optimizer = start(client, name)
    with optimizer, remote.attach(served := Net(), name, cluster):
        train(model, optimizer)
        close(served.rows(), model.rows())
        model.table.reset_parameters()
        close(served.rows(), model.rows())


def test_a_follower_of_versions_gets_no_old_rows(client, name, tmp_path):
    model, optimizer = start(client, name)
    with optimizer:
        train(model, optimizer)
        optimizer.publish(tmp_path).result()
        served = Net()
        with remote.attach(served, name, store=tmp_path, version="latest") as x:
            model.table.reset_parameters()
            train(model, optimizer, BATCHES[:1])
            optimizer.publish(tmp_path).result()
            x.refresh()
            close(served.rows(), model.rows())


def test_a_checkpoint_undoes_a_reset_but_no_erasure(
    address, client, name, tmp_path
):
    stored = {"snapshots": str(tmp_path)}
    model, optimizer = start(client, name, table_options=stored)
    with optimizer:
        train(model, optimizer)
        trained = model.rows()
        state = copy.deepcopy(model.state_dict())
        erase = ["table", "erase", f"{name}.rows.table", "--key", "0"]
        command = [binary("paramo"), *erase, "--address", address]
        subprocess.run(command, check=True, capture_output=True)
        model.table.reset_parameters()
        fresh = model.rows()
        with pytest.warns(remote.DifferenceWarning, match="untrained keys"):
            model.load_state_dict(state)
        close(model.rows(), torch.cat([fresh[:1], trained[1:]]))


def test_modules_of_one_name_follow_and_other_models_refuse(client, name):
    def table():
        return remote.Embedding(
            None, 4, cluster=client, name=name, existing="resume"
        )

    model = Net(table())
    model.twin = table()
    model, optimizer = start(client, f"{name}a", model)
    with optimizer:
        train(model, optimizer)
        model.twin.reset_parameters()
        close(model.rows(), model.twin(IDS).detach())
        train(model, optimizer)
        trained = model.rows()
    model, optimizer = start(client, f"{name}b", Net(table()))
    with optimizer:
        with pytest.raises(paramo.FailedPrecondition, match=f"{name}a"):
            model.table.reset_parameters()
        close(model.rows(), trained)


@covering_pairs(
    placement=["servers", "job", "hybrid"],
    loader=[BATCHES, remote.Sampler(len(IDS), 2)],
    last_step=[6, 9],
)
def test_a_restart_resets_only_before_an_epoch(
    client, name, placement, loader, last_step, recwarn
):
    def run(name, last_step=None):
        options = PLACEMENTS[placement] | {"run": "a"}
        model, optimizer = start(client, name, **options)
        with optimizer:
            while optimizer.epoch < 2:
                if optimizer.steps == last_step:
                    raise ZeroDivisionError
                nn.init.constant_(model.table.weight, optimizer.epoch)
                for ids in optimizer.batches(loader):
                    if optimizer.steps == last_step:
                        raise ZeroDivisionError
                    train(model, optimizer, [torch.as_tensor(ids)])
            return model.rows()

    with pytest.raises(ZeroDivisionError):
        run(name, last_step)
    close(run(name), run(f"{name}b"))
    ignored = [x for x in recwarn if "ignores this reset" in str(x.message)]
    assert len(ignored) == len(recwarn) == (last_step == 9)


def scaled_default(table):
    table.reset_parameters()
    table.weight.data.mul_(STD)


@pytest.mark.parametrize("has_checkpoint", [False, True])
@pytest.mark.parametrize(
    "reset",
    [
        lambda x: nn.init.normal_(x.weight, 1),
        lambda x: nn.init.trunc_normal_(x.weight, a=-1, b=1),
        scaled_default,
    ],
)
def test_a_restart_within_an_epoch_keeps_a_small_table(
    client, name, reset, has_checkpoint
):
    def restart(name):
        return start(client, name, Net(nn.Embedding(len(IDS), 4)), run="a")

    loader = remote.Sampler(len(IDS), 2)
    model, optimizer = restart(name)
    with pytest.raises(ZeroDivisionError), optimizer:
        for ids in optimizer.batches(loader):
            train(model, optimizer, [torch.as_tensor(ids)])
            trained = model.rows()
            states = copy.deepcopy([model.state_dict(), optimizer.state_dict()])
            raise ZeroDivisionError
    model, optimizer = restart(f"{name}b" if has_checkpoint else name)
    with optimizer:
        if has_checkpoint:
            model.load_state_dict(states[0])
            optimizer.load_state_dict(states[1])
        with pytest.warns(remote.DifferenceWarning, match="ignores this reset"):
            reset(model.table)
        close(model.rows(), trained)
        train(model, optimizer, map(torch.as_tensor, optimizer.batches(loader)))
        nn.init.zeros_(model.table.weight)
        assert not model.rows().any()


@pytest.mark.parametrize(
    "write",
    [
        nn.init.trunc_normal_,
        functools.partial(nn.init.trunc_normal_, a=1, b=2),
        functools.partial(nn.init.sparse_, sparsity=0.5),
    ],
)
def test_a_draw_that_is_edited_is_refused_first(client, name, write):
    model, optimizer = start(client, name)
    with optimizer:
        train(model, optimizer)
        trained = model.rows()
        with pytest.raises(paramo.InvalidArgument, match="TruncatedNormal"):
            write(model.table.weight)
        close(model.rows(), trained)
        nn.init.normal_(model.table.weight, 3, STD)
        assert_drawn(model.rows(UNUSED), STD, 3)


@pytest.mark.parametrize("has_renamed", [False, True])
def test_a_kill_leaves_one_of_the_tables(
    ranks, address, client, name, has_renamed
):
    call = reset_model.die_in_reset, address, name, has_renamed
    assert [x.kind for x in ranks.start(1, *call)()] == ["killed"]
    assert len(staging_tables(client, name)) == (not has_renamed)
    model, optimizer = start(client, name, existing="resume")
    with optimizer:
        assert (model.rows().abs().mean() < 2 * STD) == has_renamed
        model.table.reset_parameters()
        assert_drawn(model.rows(), STD)
        train(model, optimizer, optimizer.batches(BATCHES))
    assert not staging_tables(client, name)
