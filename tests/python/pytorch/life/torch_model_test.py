"""Choosing tables, matching a model by name, restarting and serving."""

import copy
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import young_cluster
from support.jobs import run_workers
from support.local_cluster import PatientCluster
from support.waiting import TIMEOUT, wait_until

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
nn, optim = torch.nn, torch.optim

young_clusters, address, cluster = young_cluster.FIXTURES

IDS = torch.tensor([1, 2, 2])
SEEDING = threading.Lock()  # workers are threads, and share PyTorch's generator


class Shop(nn.Module):
    def __init__(self, items=5, device=None):
        super().__init__()
        with SEEDING:
            torch.manual_seed(0)
            self.top = nn.Linear(2, 2)
            self.last = nn.Linear(2, 2)
            self.items = nn.Embedding(items, 2, device=device)

    def forward(self, ids):
        return self.last(self.top(self.items(ids)).tanh())


def train(model, optimizer, steps=3):
    for _ in range(steps):
        optimizer.zero_grad()
        model(IDS).square().mean().backward()
        optimizer.step()
    return model(IDS).detach().clone()


def adagrad(model):
    return optim.Adagrad(model.parameters(), 0.1)


def plain_result(steps):
    model = Shop()
    return train(model, adagrad(model), steps)


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


@pytest.fixture
def start(client, name):
    def start(model, optimizer=None, **options):
        return remote.distribute(
            model, optimizer or adagrad(model), client, name=name, **options
        )

    return start


def test_a_large_dense_embedding_is_reported_and_can_be_chosen(client, name):
    model = Shop(200_000)
    with pytest.warns(
        remote.DenseEmbeddingWarning, match=r"1.6 MB.*tables=\['items'\]"
    ):
        optimizer = remote.distribute(
            model, optim.Adam(model.parameters()), client, name=name
        )
    assert "items.weight: 1,600,000 bytes" in repr(optimizer)
    assert "because Adam also changes unused rows" in repr(optimizer)
    optimizer.close()

    plain, model = Shop(), Shop()
    expected = train(plain, optim.Adam(plain.parameters()))
    with remote.distribute(
        model, optim.Adam(model.parameters()), client, tables="it*"
    ) as optimizer:
        assert "table items: 5 rows of 2" in repr(optimizer)
        torch.testing.assert_close(train(model, optimizer), expected)


def unaligned(tensor):
    """Returns a copy that starts at an odd byte, as in a mapped file."""
    memory = bytearray(1 + tensor.nbytes)
    copied = torch.frombuffer(memory, dtype=tensor.dtype, offset=1)
    return copied.view(tensor.shape).copy_(tensor.detach())


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_unaligned_weights_and_gradients_train(start, dense):
    def unalign(module, _, output):
        if output.requires_grad:
            output.register_hook(unaligned)

    model = Shop()
    for parameter in model.parameters():
        parameter.data = unaligned(parameter)
    model.top.weight.register_hook(unaligned)
    with start(model, dense=dense) as optimizer:
        model.items.register_forward_hook(unalign)
        torch.testing.assert_close(train(model, optimizer), plain_result(3))


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
@pytest.mark.parametrize("dtype", [torch.float16, torch.bfloat16], ids=str)
def test_a_16_bit_table_keeps_its_moments(start, dense, dtype):
    def build():
        model = Shop()
        model.items.to(dtype)
        model.top.register_forward_pre_hook(lambda _, x: x[0].float())
        optimizer = optim.Adagrad(model.parameters(), 0.1, eps=1e-3)
        train(model, optimizer)
        return model, optimizer

    plain, expected = build()
    model, trained = build()
    with start(model, trained, dense=dense) as optimizer:
        sums = optimizer.state_dict()["state"][4]["sum"]
        assert sums.equal(expected.state[plain.items.weight]["sum"].float())
        optimizer.load_state_dict(copy.deepcopy(expected.state_dict()))
        torch.testing.assert_close(
            train(model, optimizer), train(plain, expected), atol=0.01, rtol=0
        )


def test_slips_in_the_arguments_are_named(start):
    with pytest.raises(paramo.InvalidArgument, match="use one of 'items'"):
        start(Shop(), tables=["item"])
    model = Shop()
    model.scale = nn.Parameter(torch.ones(1, device="meta"))
    with pytest.raises(paramo.InvalidArgument, match="scale is on the meta"):
        start(model)


def test_a_meta_embedding_is_never_allocated(start):
    model = Shop(10**9, "meta")
    options = {"init": paramo.Constant(2)}
    with start(model, table_options=options) as optimizer:
        plain = Shop()
        nn.init.constant_(plain.items.weight, 2)
        assert model.items.weight.shape == (10**9, 2)
        assert model.items(torch.tensor(10**9 - 1)).tolist() == [2, 2]
        torch.testing.assert_close(
            train(model, optimizer), train(plain, adagrad(plain))
        )


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("device", ["cpu", "meta"])
def test_rowwise_adagrad_in_the_backward_pass(start, device):
    rowwise = pytest.importorskip("torchrec.optim").RowWiseAdagrad
    from torch.distributed.optim import _apply_optimizer_in_backward

    def prepare(model):
        if not model.items.weight.is_meta:
            nn.init.constant_(model.items.weight, 2)
        _apply_optimizer_in_backward(
            rowwise, model.items.parameters(), {"lr": 0.3}
        )
        return model, optim.SGD(model.top.parameters(), 0.1)

    expected = train(*prepare(Shop()))
    model, optimizer = prepare(Shop(device=device))
    options = {"init": paramo.Constant(2)}
    with start(model, optimizer, table_options=options) as optimizer:
        torch.testing.assert_close(train(model, optimizer), expected)


@pytest.mark.parametrize("drop_in", [False, True])
def test_a_whole_meta_model_survives_to_empty(client, start, name, drop_in):
    def initialize(model):
        model.to_empty(device="cpu")
        for parameter in model.parameters():
            if drop_in or parameter.numel() < 100:
                nn.init.constant_(parameter, 0.5)
        return model

    with torch.device("meta"):
        model = Shop(10**9)
        if drop_in:
            model.items = remote.Embedding(10**9, 2, cluster=client, name=name)
    for part in [model] if drop_in else [model.top, model.last]:
        initialize(part)
    with start(model, table_options={"init": paramo.Constant(0.5)}) as stepper:
        assert model.top.weight.any() and model.top.weight.isfinite().all()
        if not drop_in:
            initialize(model)
        plain = initialize(Shop())
        torch.testing.assert_close(
            train(model, stepper), train(plain, adagrad(plain))
        )


def undefined_shop(value=torch.nan):
    """Its dense layers hold what `to_empty` may leave in them."""
    model = Shop()
    for parameter in (model.top.weight, model.last.bias):
        nn.init.constant_(parameter, value)
    return model


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
@pytest.mark.parametrize("value", [torch.nan, -torch.inf])
def test_a_load_or_a_resume_replaces_undefined_layers(start, dense, value):
    model = undefined_shop(value)
    with start(model, dense=dense) as optimizer:
        model.load_state_dict(Shop().state_dict())
        train(model, optimizer, 2)
    model = undefined_shop(value)
    with start(model, dense=dense, existing="resume", run="b") as optimizer:
        torch.testing.assert_close(train(model, optimizer, 1), plain_result(3))


def test_undefined_layers_do_not_train(start):
    model = undefined_shop()
    with start(model) as optimizer:
        for name in ("top.weight", "last.bias"):
            with pytest.raises(paramo.InvalidArgument, match=f"{name} had a"):
                train(model, optimizer)
            nn.init.zeros_(model.get_parameter(name))
        assert train(model, optimizer).isfinite().all()


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("in_backward", [False, True])
def test_the_recipe_of_torchrec(start, in_backward):
    torchrec = pytest.importorskip("torchrec")
    from torch.distributed.optim import _apply_optimizer_in_backward
    from torchrec.optim import keyed

    def build(device):
        config = torchrec.EmbeddingBagConfig(100, 4, "t", feature_names=["f"])
        bags = torchrec.EmbeddingBagCollection([config], device=device)
        model = nn.ModuleDict({"bags": bags, "top": nn.Linear(4, 1)})
        rowwise = torchrec.optim.RowWiseAdagrad
        parts = [(model["top"], lambda p: optim.Adam(p, 0.1))]
        if in_backward:
            _apply_optimizer_in_backward(rowwise, bags.parameters(), {})
        else:
            parts.append((bags, rowwise))
        return model, keyed.CombinedOptimizer(
            [
                keyed.KeyedOptimizerWrapper(
                    dict(x.named_parameters(str(i))), make
                )
                for i, (x, make) in enumerate(parts)
            ]
        )

    def run(model, optimizer):
        batch = torchrec.KeyedJaggedTensor(["f"], IDS, lengths=IDS[:2])
        for _ in range(3):
            optimizer.zero_grad()
            model["top"](model["bags"](batch).values()).sum().backward()
            optimizer.step()
            optimizer.param_groups[0]["lr"] /= 2
        return model.state_dict()

    model, optimizer = build(torch.device("meta"))
    with start(model, optimizer) as optimizer:
        plain, reference = build(torch.device("cpu"))
        plain.load_state_dict(model.state_dict())
        assert 0.09 < next(plain.parameters()).abs().max() <= 0.1
        torch.testing.assert_close(run(model, optimizer), run(plain, reference))


def test_a_converted_table_keeps_its_size(start):
    model = Shop()
    with start(model):
        for key in (5, -1):
            with pytest.raises(IndexError, match=f"index {key} is out"):
                model(torch.tensor([0, key]))
        with pytest.raises(paramo.InvalidArgument, match="has 6 rows"):
            model.load_state_dict(Shop(6).state_dict())


def test_a_grown_vocabulary_gets_the_models_own_rows(start):
    model = Shop()
    with start(model) as optimizer:
        train(model, optimizer)
        trained = model.state_dict()["items.weight"]
    model = Shop(8)
    new = model.items.weight[5:].detach().clone()
    with start(model, existing="resume"):
        rows = model.state_dict()["items.weight"]
    torch.testing.assert_close(rows, torch.cat([trained, new]))


@pytest.mark.filterwarnings("ignore:.*(deprecated|not a leaf)")
def test_a_resumed_model_is_matched_by_name(start):
    model = Shop()
    with start(model) as optimizer:
        train(model, optimizer)
    model = Shop()
    backwards = optim.Adagrad(list(model.parameters())[::-1], 0.1)
    wrapped = torch.compile(model, backend="eager")
    with start(wrapped, backwards, existing="resume") as optimizer:
        torch.testing.assert_close(train(model, optimizer), plain_result(6))


def test_a_run_without_a_layout_resumes_by_position(start, client, name):
    model = Shop()
    with start(model) as optimizer:
        train(model, optimizer)
    client.drop(f"{name}.model")  # releases up to 0.2.0 wrote none
    model = Shop()
    with start(model, existing="resume") as optimizer:
        torch.testing.assert_close(train(model, optimizer), plain_result(6))


def test_resuming_with_a_part_missing_lists_what_exists(start, client, name):
    start(Shop()).close()
    client.drop(f"{name}.rows.items")
    with pytest.raises(
        paramo.InvalidArgument, match="has no items; it has top.weight, top"
    ) as caught:
        start(Shop(), existing="resume")
    assert caught.value.hint.startswith("after a drop, restore the model")


@pytest.mark.parametrize("sync", [None, paramo.BSP()])
@pytest.mark.parametrize("rank", ["0", "1"])  # of a worker that trains alone
def test_weights_that_never_trained_give_way(start, sync, rank, monkeypatch):
    monkeypatch.setenv("RANK", rank)
    aborted = Shop()
    for parameter in aborted.parameters():
        nn.init.ones_(parameter)
    start(aborted, sync=sync).close()
    model = Shop()
    with pytest.warns(remote.DifferenceWarning, match="never trained"):
        optimizer = start(model, sync=sync)
    with optimizer:
        torch.testing.assert_close(train(model, optimizer), plain_result(3))


def served(client, name):
    model = Shop()
    remote.attach(model, name, client)
    return model(IDS).clone()


def test_a_load_reaches_the_cluster_whole_or_not_at_all(start, client, name):
    model = Shop()
    with start(model) as optimizer:
        expected = train(model, optimizer)
        best = model.state_dict()
        best = {key: x.clone() for key, x in best.items()}
        train(model, optimizer)
        model.load_state_dict(best)
        torch.testing.assert_close(served(client, name), expected)
    model.load_state_dict(Shop().state_dict())
    torch.testing.assert_close(model(IDS).clone(), Shop()(IDS))
    torch.testing.assert_close(served(client, name), expected)


# By the tables of the first day: the size, the options and the error.
SLIPS = {
    (): [
        (5, {"existing": "resume", "tables": "items"}, "as a dense parameter")
    ],
    ("items",): [
        (5, {"existing": "resume", "tables": []}, "as a table"),
        (4, {"existing": "resume"}, "has 4 rows"),
        (5, {"existing": "reset", "codec": "f61"}, "f61"),
        (5, {"existing": "reset", "seed": 1}, "table_options"),
        (5, {"existing": "reset", "sync": "bsp"}, "BSP"),
        (
            5,
            {"existing": "reset", "table_options": {"storage": "fp16"}},
            "fp16",
        ),
    ],
}


@pytest.mark.parametrize("first", SLIPS, ids=["dense", "table"])
def test_a_slip_on_the_second_day_loses_nothing(start, client, name, first):
    model = Shop()
    with start(model, tables=list(first)) as optimizer:
        expected = train(model, optimizer)
    with pytest.raises(paramo.InvalidArgument, match="has shape"):
        remote.attach(Shop(6), name, client)
    for size, options, message in SLIPS[first]:
        with pytest.raises(paramo.InvalidArgument, match=message):
            start(Shop(size), **options)
        torch.testing.assert_close(served(client, name), expected)


@pytest.mark.filterwarnings("ignore:.*deprecated")
def test_moments_of_the_backward_pass_load_under_another_name(client, name):
    from torch.distributed.optim import _apply_optimizer_in_backward

    def run(name, saved=None):
        model = Shop()
        _apply_optimizer_in_backward(optim.Adagrad, [model.items.weight], {})
        optimizer = optim.SGD(model.top.parameters(), 0.1)
        with remote.distribute(model, optimizer, client, name=name) as stepper:
            assert repr(stepper).count("  table ") == 1
            if saved:
                model.load_state_dict(saved[0])
                stepper.load_state_dict(saved[1])
            else:
                train(model, stepper)
                saved = copy.deepcopy(model.state_dict()), stepper.state_dict()
            return model, saved, train(model, stepper)

    first = run(name)
    torch.testing.assert_close(run(f"{name}-b", first[1])[2], first[2])


def test_a_late_worker_does_not_replace_training(start, address, name):
    model, late = Shop(), Shop()
    nn.init.zeros_(late.items.weight)
    nn.init.zeros_(late.top.weight)
    with start(model) as optimizer, paramo.connect(address) as second:
        with pytest.warns(remote.DifferenceWarning, match="never trained"):
            other = remote.distribute(late, adagrad(late), second, name=name)
        train(model, optimizer)
        with pytest.raises(paramo.FailedPrecondition, match="a trained model"):
            other.step()
        torch.testing.assert_close(served(second, name), plain_result(3))


def test_loading_on_one_worker_is_reported(address, name):
    def work(rank):
        model = Shop()
        with (
            paramo.connect(address) as client,
            remote.distribute(
                model,
                adagrad(model),
                client,
                name=name,
                sync=paramo.BSP(),
                workers=2,
            ) as optimizer,
        ):
            if rank == 0:
                model.load_state_dict(Shop().state_dict())
            train(model, optimizer)

    with (
        pytest.warns(remote.DifferenceWarning, match="only 1 of 2 workers"),
        ThreadPoolExecutor() as pool,
    ):
        list(pool.map(work, range(2)))


def test_a_rejoining_worker_does_not_load_over_its_peer(address, name):
    done = threading.Event()

    def work(steps, load=False):
        model = Shop()
        saved = {key: x * 0 + 9 for key, x in model.state_dict().items()}
        with (
            paramo.connect(address) as client,
            remote.distribute(
                model,
                optim.SGD(model.parameters(), 0.01),
                client,
                name=name,
                sync=paramo.BSP(),
                workers=2,
                existing="resume",
            ) as optimizer,
        ):
            if load:
                model.load_state_dict(saved)
            for _ in steps:
                optimizer.zero_grad()
                (model(IDS).sum() * 1e-3).backward()
                optimizer.step()
            return max(x.abs().max() for x in model.state_dict().values())

    with ThreadPoolExecutor() as pool:
        peer = pool.submit(work, iter(done.is_set, True))
        try:
            work(range(2))
            with pytest.warns(remote.DifferenceWarning, match="are ignored"):
                assert work(range(2), load=True) < 8
        finally:
            done.set()
        assert peer.result() < 8


def test_workers_start_from_the_launchers_first_rank(
    address, name, monkeypatch
):
    local, joined = threading.local(), threading.Event()
    variables = {
        "WORLD_SIZE": lambda: "2",
        # The thread that times the steps also asks.
        "RANK": lambda: str(getattr(local, "rank", "")),
    }
    monkeypatch.setattr(
        remote.team,
        "os",
        type("os", (), {"getenv": lambda key, default=None: variables[key]()}),
    )

    def work(rank):
        local.rank, model = rank, Shop()
        model.register_buffer("rank", torch.tensor(rank))
        parameters = list(model.parameters())
        with paramo.connect(address) as client:
            if rank == 1:  # arrives first, with other weights in another order
                parameters = [nn.init.zeros_(p) for p in parameters[::-1]]
                monkeypatch.setattr(
                    client, "job", announcing(client.job, joined)
                )
            else:
                assert joined.wait(TIMEOUT)
            with remote.distribute(
                model,
                optim.Adagrad(parameters, 0.1),
                client,
                name=name,
                sync=paramo.BSP(),
                workers=2,
            ) as optimizer:
                assert optimizer.job.rank == 1 - rank
                assert model.rank == 0
                return train(model, optimizer)

    with ThreadPoolExecutor() as pool:
        for result in pool.map(work, range(2)):
            torch.testing.assert_close(result, plain_result(3))


class Tracking(Shop):
    """In each forward pass, a buffer becomes `update(buffer, ids)`."""

    def __init__(self, buffers):
        super().__init__()
        self.updates = {}
        for key, (initial, update, persistent) in buffers.items():
            self.register_buffer(key, torch.tensor(initial), persistent)
            self.updates[key] = update

    def forward(self, ids):
        for key, update in self.updates.items():
            setattr(self, key, update(getattr(self, key), ids))
        return super().forward(ids)


@pytest.mark.parametrize(
    "buffers",
    [
        {"seen": (0.0, lambda seen, ids: (seen + ids.sum()) / 2, True)},
        {"seen": ([0, 0, 0], lambda seen, ids: seen + ids, True)},
        {
            "cache": ([0, 0, 0], lambda seen, ids: seen + ids, False),
            "equal": ([1.0, 2.0], lambda seen, ids: seen / 2, True),
            "counter": (0, lambda seen, ids: seen + 1, True),
        },
    ],
    ids=["mean", "counts", "harmless"],
)
def test_a_buffer_that_differs_between_workers_is_reported(
    address, name, recwarn, buffers
):
    differs = "seen" in buffers

    def work(client, number):
        model = Tracking(buffers)
        options = {"name": name, "sync": paramo.BSP(), "workers": 2}
        with remote.distribute(model, adagrad(model), client, **options) as own:
            for _ in range(5):
                own.zero_grad()
                model(IDS + number).sum().backward()
                own.step()

    run_workers(address, 2, work)
    assert {str(x.message).partition(";")[0] for x in recwarn} == (
        {"the buffer 'seen' differs between workers"} if differs else set()
    )


@pytest.mark.filterwarnings("ignore")  # TorchRec uses deprecated functions
@pytest.mark.parametrize(
    ("workers", "learns"), [(2, True), (2, False), (1, True)]
)
def test_several_workers_must_not_manage_collisions(
    address, name, workers, learns
):
    modules = pytest.importorskip("torchrec.modules.mc_modules")

    def work(client, _):
        model = Shop()
        model.mapper = modules.MCHManagedCollisionModule(
            5, torch.device("cpu"), modules.LFU_EvictionPolicy(), 2
        ).train(learns)
        options = {"name": name, "sync": paramo.BSP(), "workers": workers}
        with remote.distribute(model, adagrad(model), client, **options) as own:
            if workers == 1 or not learns:
                return train(model, own)
            with pytest.raises(paramo.InvalidArgument, match="hashed keys"):
                train(model, own, steps=1)
            return model(IDS).detach().clone()

    steps = 0 if workers == 2 and learns else 3
    for result in run_workers(address, workers, work):
        torch.testing.assert_close(result, plain_result(steps))


def announcing(make_job, joined):
    def job(*args, **options):
        made = make_job(*args, **options)
        join = made._joined
        made._joined = lambda: (join(), joined.set())[0]
        return made

    return job


def test_a_restarted_worker_does_not_reset_a_running_job(address, name):
    rejoined = threading.Event()

    def run(steps):
        model = Shop()
        with paramo.connect(address) as client:
            if not steps:
                # Its first pull waits for the survivor's next steps.
                client.job = announcing(client.job, rejoined)
            with remote.distribute(
                model,
                adagrad(model),
                client,
                name=name,
                sync=paramo.BSP(),
                workers=2,
                existing="reset",
            ) as optimizer:
                if not steps:
                    return None
                train(model, optimizer, steps)
                if optimizer.job.rank == 0:
                    raise OSError("crashed")
                assert rejoined.wait(TIMEOUT)
                return train(model, optimizer, steps)

    def supervised(_):
        try:
            return run(3)
        except OSError:
            with pytest.warns(remote.DifferenceWarning, match="still running"):
                return run(0)

    with ThreadPoolExecutor() as pool:
        (result,) = (x for x in pool.map(supervised, "ab") if x is not None)
    torch.testing.assert_close(result, plain_result(6))


def test_a_warm_up_by_hand_scales_the_rule(client, name):
    rows = remote.Embedding.from_pretrained(
        torch.zeros(1, 1), False, cluster=client, name=name, rule=paramo.SGD(1)
    )
    plain = optim.SGD(rows.parameters(), 1)
    with remote.distribute(rows, plain, client, name=f"{name}-m") as optimizer:
        for rate in (0.25, 0.5, 1):
            optimizer.param_groups[0]["lr"] = rate
            optimizer.zero_grad()
            rows(torch.tensor(0)).backward()
            optimizer.step()
    assert rows(torch.tensor(0)).item() == -1.75


def test_a_reader_serves_the_model_and_follows_its_training():
    with (
        PatientCluster(shards=2, tls=True) as local,
        paramo.connect(local) as trainer,
        paramo.connect(local, tls_dir=f"{local.tls_dir}/../reader") as reader,
    ):
        model, served = Shop(), Shop(device="meta")
        with pytest.raises(paramo.NotFound, match="has none"):
            remote.attach(served, "shop", reader)
        optimizer = remote.distribute(
            model, adagrad(model), trainer, name="shop"
        )
        expected = train(model, optimizer)
        with pytest.raises(paramo.InvalidArgument, match="differs.*top.bias"):
            remote.attach(nn.Linear(2, 2), "shop", reader)
        plain = Shop()
        with pytest.raises(paramo.PermissionDenied, match="torch.attach"):
            remote.distribute(
                plain, adagrad(plain), reader, name="shop", existing="resume"
            )
        attached = remote.attach(served, "shop", reader)
        torch.testing.assert_close(served(IDS), expected)
        expected = train(model, optimizer)
        attached.refresh()
        torch.testing.assert_close(served(IDS), expected)
        with pytest.raises(paramo.InvalidArgument, match="read-only"):
            served.load_state_dict(Shop().state_dict())

        timed = Shop()
        with remote.attach(timed, "shop", reader, refresh_every=0.01):
            expected = train(model, optimizer)
            wait_until(lambda: timed(IDS).equal(expected))


def test_a_snapshot_is_served_without_the_cluster(
    start, client, name, tmp_path
):
    model = Shop()
    with start(model) as optimizer:
        expected = train(model, optimizer)
        client.snapshot("day", tmp_path)
        train(model, optimizer)
    with torch.device("meta"):
        served = Shop()
    with pytest.raises(paramo.NotFound, match=f"'day' has .*{name}"):
        remote.attach(served, "slip", snapshot=("day", tmp_path))
    remote.attach(served, name, snapshot=("day", tmp_path))
    with served.items.cluster:
        torch.testing.assert_close(served(IDS), expected)


def test_serving_through_distribute_names_attach(start, address, name):
    model, served = Shop(), Shop().eval()
    with start(model) as optimizer, paramo.connect(address) as second:
        idle = remote.distribute(
            served, adagrad(served), second, name=name, existing="resume"
        )
        served(IDS)
        train(model, optimizer)
        with idle, pytest.raises(paramo.FailedPrecondition, match="attach"):
            served(IDS)


def test_an_evaluator_cannot_roll_training_back(start, address, name):
    model = Shop()
    saved = copy.deepcopy(model.state_dict())
    with start(model) as optimizer, paramo.connect(address) as second:
        train(model, optimizer)
        other = Shop()
        remote.distribute(
            other, adagrad(other), second, name=name, existing="resume"
        )
        with pytest.raises(paramo.InvalidArgument, match="attach"):
            other.eval().load_state_dict(saved)
        torch.testing.assert_close(train(model, optimizer), plain_result(6))


def test_a_lookup_before_the_table_exists_does_not_hide_it(start, client, name):
    with paramo.connect(client.address) as second:
        rows = remote.Embedding(
            5, 2, cluster=second, name=f"{name}.rows.items", existing="resume"
        )
        rows(IDS)
        model = Shop()
        with start(model):
            torch.testing.assert_close(rows(IDS), model.items(IDS).clone())
