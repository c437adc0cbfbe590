"""The round trips of a step: deferred lookups and prefetching."""

import copy
import dataclasses
import io
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from support.local_cluster import PatientCluster
from support.waiting import TIMEOUT, wait_until

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")
from support.torchscript import HAS_TORCHSCRIPT  # noqa: E402
from paramo.internal import Link  # noqa: E402
from paramo.torch.step.pending import PendingStep  # noqa: E402

remote = pytest.importorskip("paramo.torch")
count_waits = pytest.importorskip("support.lookup_models").count_waits
nn = torch.nn

ROWS, BATCH = 500, 256
TABLES, SHARDS = 6, 8  # of the tests that count sections
SEEDING = threading.Lock()  # workers are threads, and share PyTorch's generator


class Recommender(nn.Module):
    def __init__(self, tables, keys=lambda ids: ids):
        super().__init__()
        self.keys = keys
        with SEEDING:
            torch.manual_seed(0)
            self.tables = nn.ModuleList(
                nn.EmbeddingBag(ROWS, 2) if i % 2 else nn.Embedding(ROWS, 2)
                for i in range(tables)
            )
            self.top = nn.Linear(2 * tables, 1)

    def forward(self, ids):
        outputs = [
            table(self.keys(ids[:, i : i + 1])).view(len(ids), 2)
            for i, table in enumerate(self.tables)
        ]
        return (self.top(torch.cat(outputs, 1)) - 1).pow(2).mean()


def batches(tables, count=8, seed=1):
    generator = torch.Generator().manual_seed(seed)
    return torch.randint(ROWS, (count, BATCH, tables), generator=generator)


def sgd(model):
    return torch.optim.SGD(model.parameters(), 0.05)


def train(model, optimizer, loader, cluster=None):
    """Returns the change of the cluster's counters in each step."""
    waits = cluster and count_waits(cluster)

    def counters():
        return {**cluster.stats, "waits": waits()} if cluster else {}

    counts, before = [], counters()
    for ids in loader:
        optimizer.zero_grad()
        model(ids).backward()
        optimizer.step()
        after = counters()
        counts.append({k: after[k] - v for k, v in before.items()})
        before = after
    return counts


def plain_weights(model, data):
    model = copy.deepcopy(model)
    train(model, sgd(model), data)
    return model.state_dict()


@pytest.fixture
def client(address):
    with paramo.connect(address) as client, warnings.catch_warnings():
        warnings.simplefilter("error", remote.DifferenceWarning)
        yield client


def distributed(model, client, name, **options):
    return remote.distribute(model, sgd(model), client, name=name, **options)


@pytest.fixture(scope="module")
def wide_address():
    with PatientCluster(shards=SHARDS) as local:
        yield local.address


@pytest.fixture
def wide_client(wide_address):
    with paramo.connect(wide_address) as client:
        yield client


@pytest.mark.parametrize(
    "tables, sync",
    [
        (TABLES, None),
        (TABLES, paramo.BSP()),
        pytest.param(200, paramo.BSP(), marks=pytest.mark.soak),
    ],
)
def test_a_step_blocks_twice_or_with_prefetch_once(
    wide_client, name, tables, sync
):
    client, model, data = wide_client, Recommender(tables), batches(tables)
    expected = plain_weights(model, data)
    with distributed(model, client, name, sync=sync) as optimizer:
        for ids in data[:3]:
            start = client.stats
            loss = model(ids)
            loss.backward()
            optimizer.step()
            optimizer.zero_grad()
            counts = {k: client.stats[k] - v for k, v in start.items()}
            assert counts["calls"] == 2
            assert counts["push_sections"] <= SHARDS
            assert counts["pull_sections"] <= SHARDS
            assert counts["keys_routed"] == tables * BATCH
        ahead = train(model, optimizer, optimizer.prefetch(data[3:]), client)
        for counts in ahead[1:-1]:
            assert (counts["waits"], counts["calls"]) == (1, 2)
            assert counts["push_sections"] <= SHARDS
            assert counts["pull_sections"] <= 2 * SHARDS  # early, and again
            assert counts["keys_routed"] == tables * BATCH
        for path, weight in model.named_parameters():  # faster than a scan
            torch.testing.assert_close(weight[:ROWS], expected[path])


@pytest.mark.parametrize("sync", [None, paramo.BSP()])
@pytest.mark.parametrize("unused", [False, True])
def test_dense_tensors_on_every_shard_add_no_pull_section(
    wide_client, name, sync, unused
):
    client, model, data = wide_client, Recommender(TABLES), batches(TABLES, 3)
    model.top = nn.Sequential(nn.Linear(2 * TABLES, 1024), nn.Linear(1024, 64))
    if unused:  # between two parameters that have gradients
        model.top[0].unused = nn.Parameter(torch.rand(1024, 64))
    expected = plain_weights(model, data)
    with distributed(model, client, name, sync=sync) as optimizer:
        for counts in train(model, optimizer, data, client):
            assert counts["push_sections"] == counts["pull_sections"] == SHARDS
        torch.testing.assert_close(model.state_dict(), expected)


def test_a_pull_stays_with_a_push_that_fills_its_request(name):
    model, data = Recommender(2), batches(2, 2)
    model.top = nn.Sequential(nn.Linear(4, 1024), nn.Linear(1024, 1400))
    with (
        PatientCluster(shards=2) as local,
        paramo.connect(local) as client,
        distributed(model, client, name) as optimizer,
    ):
        for counts in train(model, optimizer, data, client):
            assert counts["push_sections"] == counts["pull_sections"] == 2


def test_switches_of_another_type_are_refused(client, name):
    with pytest.raises(paramo.InvalidArgument, match="defer is 'no'"):
        distributed(Recommender(1), client, name, defer="no")
    with (
        distributed(Recommender(1), client, name) as optimizer,
        pytest.raises(paramo.InvalidArgument, match="staleness is True"),
    ):
        optimizer.prefetch([], staleness=True)


def test_without_deferring_each_table_pulls(client, name):
    model = Recommender(4)
    with distributed(model, client, name, defer=False) as optimizer:
        assert type(model.tables[0](torch.tensor([1]))) is torch.Tensor
        assert train(model, optimizer, batches(4, 1), client)[0]["calls"] == 5


class Twice(torch.autograd.Function):
    @staticmethod
    def forward(ctx, x):
        return torch.from_numpy(x.detach().numpy() * 2)

    @staticmethod
    def backward(ctx, grad):
        return 2 * grad


def scripted(x):
    return x.relu() + x


def saved(x):
    stream = io.BytesIO()
    torch.save(x, stream)
    return torch.load(io.BytesIO(stream.getvalue()))


def in_thread(x):
    with ThreadPoolExecutor() as pool:
        return pool.submit(torch.sin, x).result()


def set_into(x):
    out = torch.zeros(4, 2)
    out[1:] = x
    return out


def changed_through_a_view(x):
    x.unsqueeze(0).mul_(3)
    return x


def compiled(x):
    # Eliminating common subexpressions would import all of Inductor.
    with torch._functorch.config.patch(cse=False):
        return torch.compile(scripted, backend="aot_eager")(x)


USES = {
    "in place": lambda x: x.mul_(3).add_(1).t_(),
    "view": changed_through_a_view,
    "index": lambda x: x[1:, 0],
    "set": set_into,
    "tensor": lambda x: torch.tensor(x),
    "as_tensor": lambda x: torch.as_tensor(x, dtype=torch.float64),
    "data": lambda x: x.data,
    "list": lambda x: torch.tensor(x.tolist()),
    "numpy": lambda x: torch.from_numpy(x.numpy(force=True)),
    "print": lambda x: torch.tensor([float(repr(x)[9:14].strip(" ,"))]),
    "save": lambda x: saved(x).detach(),
    "function": Twice.apply,
    "compile": compiled,
    "checkpoint": lambda x: torch.utils.checkpoint.checkpoint(
        torch.sin, x, use_reentrant=True
    ),
    "keyword": lambda x: torch.add(torch.ones(2), other=x),
    "linear": lambda x: nn.functional.linear(x, torch.ones(5, 2)),
    "thread": in_thread,
    "parameter": lambda x: saved(copy.deepcopy(nn.Parameter(x))).detach(),
    "nothing": lambda x: x,
}
if HAS_TORCHSCRIPT:
    USES["script"] = lambda x: torch.jit.script(scripted)(x)


@pytest.mark.filterwarnings("ignore:.*(copy construct|deprecated|not a leaf)")
def test_a_deferred_output_is_an_ordinary_tensor(client, name):
    def results(module, stepper):
        found = {}
        for label, use in USES.items():
            output = module(torch.tensor([4, 0, 4]))
            assert (type(output) is torch.Tensor) == (module is plain)
            result = use(output)
            if result.requires_grad:
                result.backward(torch.ones(result.shape, dtype=result.dtype))
            stepper.step()
            stepper.zero_grad()
            weights = copy.deepcopy(module.state_dict())
            found[label] = result.detach().clone(), weights
        return found

    torch.manual_seed(0)
    plain = nn.Embedding(5, 2)
    model = copy.deepcopy(plain)
    with distributed(model, client, name) as optimizer:
        torch.testing.assert_close(
            results(plain, sgd(plain)), results(model, optimizer)
        )


def test_an_output_has_the_rows_of_its_call(client, name):
    model = nn.Embedding(5, 2)
    before, ids = model.weight.detach().clone(), torch.arange(5)
    with distributed(model, client, name) as optimizer:
        model(ids).sum().backward()
        with torch.inference_mode():
            early = model(ids)
        optimizer.step()
        late = model(ids)
        ids.zero_()
        model.load_state_dict({"weight": torch.zeros(5, 2)})
        last = model(ids)
    client.close()
    torch.testing.assert_close(early.clone(), before)
    torch.testing.assert_close(late.clone(), before - 0.05)
    assert not np.asarray(last.detach()).any()


@dataclasses.dataclass
class Batch:
    note: str
    columns: dict


def test_prefetch_finds_keys_in_objects_and_float_columns(client, name):
    model, data = Recommender(3), batches(3)
    data[0, :, 1] = data[0, :, 0]  # the first guess for this column is wrong
    expected = plain_weights(model, data)
    loader = [Batch("x", {"all": ids.float().numpy()}) for ids in data]
    with distributed(model, client, name) as optimizer:
        inputs = (
            torch.from_numpy(batch.columns["all"]).long()
            for batch in optimizer.prefetch(loader)
        )
        counts = train(model, optimizer, inputs, client)
        assert [step["waits"] for step in counts] == [2, 2, 1, 1, 1, 1, 1, 1]
        torch.testing.assert_close(model.state_dict(), expected)


def test_computed_keys_warn_and_can_be_named(client, name):
    model, data = Recommender(2, lambda ids: ids * 7 % ROWS), batches(2, 12)
    expected = plain_weights(model, data)

    def keys(ids):
        return {t: ids[:, i] * 7 % ROWS for i, t in enumerate(model.tables)}

    with distributed(model, client, name) as optimizer:
        with pytest.warns(remote.DifferenceWarning, match="keys=lambda"):
            train(model, optimizer, optimizer.prefetch(data[:8]))
        ahead = optimizer.prefetch(data[8:], keys=keys)
        counts = train(model, optimizer, ahead, client)
        assert [step["waits"] for step in counts] == [2, 1, 1, 1]
        torch.testing.assert_close(model.state_dict(), expected)


def test_an_error_of_the_loader_comes_after_the_steps_before_it(client, name):
    model, data = Recommender(2), batches(2, 3)
    expected = plain_weights(model, data)

    def loader():
        yield from data
        raise OSError("unreadable")

    with distributed(model, client, name) as optimizer:
        with pytest.raises(OSError, match="unreadable"):
            train(model, optimizer, optimizer.prefetch(loader()))
        torch.testing.assert_close(model.state_dict(), expected)


@pytest.mark.parametrize("sync", [None, paramo.BSP(), paramo.SSP(1)])
def test_staleness_is_bounded_and_no_step_is_lost(client, name, sync):
    """Every step subtracts 1 from a row and from a dense parameter."""
    model = nn.Embedding.from_pretrained(torch.zeros(2, 1), freeze=False)
    count = nn.Parameter(torch.zeros(1))
    optimizer = torch.optim.SGD([model.weight, count], 1)
    with remote.distribute(
        model, optimizer, client, name=name, sync=sync
    ) as optimizer:
        loader, steps = [torch.tensor([1])] * 10, 0
        for staleness in (3, 1, 0):
            for ids in optimizer.prefetch(loader, staleness=staleness):
                row = model(ids)
                for value in (row, count):
                    assert steps - staleness <= -value.item() <= steps
                (row + count).backward()
                optimizer.step()
                optimizer.zero_grad(set_to_none=False)
                steps += 1
            assert count.item() == model.state_dict()["weight"][1] == -steps
    assert steps == 30


def test_a_stale_step_does_not_wait_for_a_peer(address, name):
    stepped = threading.Event()

    def work(rank):
        model = Recommender(2)
        with (
            paramo.connect(address) as client,
            distributed(
                model, client, name, sync=paramo.BSP(), workers=2
            ) as optimizer,
        ):
            assert rank == 0 or stepped.wait(TIMEOUT)
            data = batches(2, seed=rank)
            for ids in optimizer.prefetch(data, staleness=1):
                train(model, optimizer, [ids])
                stepped.set()
            return model.state_dict()

    with ThreadPoolExecutor() as pool:
        torch.testing.assert_close(*pool.map(work, range(2)), rtol=0, atol=0)


def test_a_step_outlasts_a_peer_that_is_slower_than_the_deadline(address, name):
    clients = [paramo.connect(address, deadline=4) for _ in range(2)]

    def work(rank):
        model = Recommender(2)
        with distributed(
            model, clients[rank], name, sync=paramo.BSP(), workers=2
        ) as optimizer:
            if rank == 1:  # until the peer has sent its pull twice more
                ready.wait(TIMEOUT)
                wait_until(lambda: clients[0].stats["pulls"] >= pulls[0] + 4)
            else:
                pulls.append(clients[0].stats["pulls"])
                ready.set()
            train(model, optimizer, batches(2, 1))
            return model.state_dict()

    pulls, ready = [], threading.Event()
    with clients[0], clients[1], ThreadPoolExecutor() as pool:
        results = list(pool.map(work, range(2)))
    expected = plain_weights(Recommender(2), batches(2, 1))
    for weights in results:
        torch.testing.assert_close(weights, expected)


class Counters(nn.Module):
    """Each step subtracts `scale` from a row and from a dense parameter."""

    def __init__(self):
        super().__init__()
        self.rows = nn.Embedding.from_pretrained(torch.zeros(2, 1), False)
        self.dense = nn.Parameter(torch.zeros(2))

    def step(self, optimizer, scale=1):
        optimizer.zero_grad()
        (self.rows(torch.tensor(1)) * scale + self.dense.sum()).backward()
        optimizer.step()

    def counts(self):
        state = self.state_dict()
        return -state["rows.weight"][1].item(), -state["dense"][1].item()


@pytest.fixture(params=[None, paramo.BSP()], ids=["alone", "bsp"])
def counting(request, client, name):
    model = Counters()
    optimizer = torch.optim.SGD(model.parameters(), 1)
    options = {"name": name, "sync": request.param, "timeout": TIMEOUT}
    with remote.distribute(model, optimizer, client, **options) as optimizer:
        yield model, optimizer


def test_a_wrapped_loader_serves_every_epoch(counting):
    model, optimizer = counting
    loader = optimizer.prefetch(torch.utils.data.DataLoader(range(6), 2))
    assert (len(loader), loader.batch_size) == (3, 2)
    for _ in range(3):
        for _ in loader:
            model.step(optimizer)
    assert model.counts() == (9, 9)


@pytest.mark.parametrize("staleness", [0, 2])
def test_a_rejected_last_step_is_reported_and_training_continues(
    counting, staleness
):
    model, optimizer = counting
    with pytest.raises(paramo.InvalidArgument, match="NaN"):
        for step in optimizer.prefetch(range(9), staleness=staleness):
            model.step(optimizer, torch.nan if step == 2 else 1)
            if step == 2:
                break
        model.counts()
    assert model.counts() == (2, 2)
    model.step(optimizer)
    assert model.counts() == (3, 3)


@pytest.mark.parametrize(
    "where", ["start_step", "wait_for_push", "wait_for_pulls"]
)
def test_an_interrupted_step_is_applied_once(counting, monkeypatch, where):
    model, optimizer = counting
    owner = Link if where == "start_step" else PendingStep
    method = getattr(owner, where)

    def interrupted(*args):
        method(*args)
        raise KeyboardInterrupt

    for steps in (1, 3):
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
            patch.setattr(owner, where, interrupted)
            model.step(optimizer)
        if steps == 1:
            assert model.counts() == (1, 1)
        model.step(optimizer)
        assert model.counts() == (steps + 1, steps + 1)


def test_clipping_weights_in_a_stale_loop_loses_no_step(counting):
    model, optimizer = counting
    with pytest.warns(remote.DifferenceWarning, match="staleness=0"):
        for _ in optimizer.prefetch(range(20), staleness=2):
            model.step(optimizer)
            model.dense.data[0].clamp_(min=-0.5)
    assert model.counts() == (20, 20)
    assert model.dense[0] == -0.5


def test_a_slip_in_keys_is_named(counting):
    model, optimizer = counting
    for keys, message in [
        (lambda _: None, "returned a NoneType"),
        (lambda model: {"rows": torch.tensor(1)}, "names a str"),
        (lambda model: {model.rows: [1]}, "returned a int for"),
        (lambda model: {nn.Embedding(7, 1): []}, r"Embedding\(7, 1\), which"),
    ]:
        with pytest.raises(paramo.InvalidArgument, match=message):
            for _ in optimizer.prefetch([model] * 2, keys=keys):
                model.step(optimizer)


def histories(seed):
    """Returns jagged ids, one list of which is empty."""
    generator = torch.Generator().manual_seed(seed)
    ids = torch.randint(ROWS, (5 + seed,), generator=generator)
    offsets = torch.tensor([0, 2, 2, len(ids)])
    return torch.nested.nested_tensor_from_jagged(ids, offsets)


@pytest.mark.parametrize("prefetch", [None, "learned", "keys"])
def test_jagged_ids_match_pytorch(client, name, prefetch):
    class History(nn.Module):
        def __init__(self):
            super().__init__()
            self.words = nn.Embedding(ROWS, 2)
            self.bags = nn.EmbeddingBag(ROWS, 2, mode="sum")

        def forward(self, ids):
            bags = self.bags(ids, per_sample_weights=ids / ROWS)
            words = self.words(ids)
            assert words.shape[:2] == ids.shape
            return words.values().square().sum() * bags.mean()

    model, data = History(), [histories(seed) for seed in range(4)]
    expected = plain_weights(model, data)
    with distributed(model, client, name) as optimizer:
        if prefetch == "keys":
            data = optimizer.prefetch(
                data, keys=lambda ids: {model.words: ids, model.bags: ids}
            )
        elif prefetch:
            data = optimizer.prefetch(data)
        counts = train(model, optimizer, data, client)
        assert counts[-1]["waits"] == (1 if prefetch else 2)
        torch.testing.assert_close(model.state_dict(), expected)


def test_bags_take_jagged_ids(client, name):
    bag = remote.EmbeddingBag(None, 2, mode="sum", cluster=client, name=name)
    ids = histories(0)
    torch.testing.assert_close(bag(ids), bag(ids.values(), ids.offsets()[:-1]))
    with pytest.raises(paramo.InvalidArgument, match="same offsets"):
        bag(ids, None, torch.ones(5))


@pytest.mark.parametrize(
    ("workers", "sync", "expected"),
    [(1, paramo.BSP(), 0), (2, paramo.BSP(), 2), (2, paramo.Async(), 0)],
)
def test_large_dense_layers_under_bsp_warn_once(
    address, name, workers, sync, expected
):
    def work(_):
        model = nn.Linear(1500, 1500)  # 9 MB
        with (
            paramo.connect(address) as own,
            remote.distribute(
                model, sgd(model), own, name=name, sync=sync, workers=workers
            ) as optimizer,
        ):
            for _ in range(2):
                model.bias.sum().backward()
                optimizer.step()

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", remote.DenseTrafficWarning)
        with ThreadPoolExecutor(workers) as pool:
            list(pool.map(work, range(workers)))
    assert len(caught) == expected
    for text in (str(warning.message) for warning in caught):
        assert "18 MB" in text and 'dense="allreduce"' in text
