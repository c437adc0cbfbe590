"""Products with a table's weight reuse its rows, and never stale ones."""

import contextlib
import copy
import gc
import threading
import tracemalloc
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pytest

import paramo
from support.jobs import run_workers
from support.storage_cluster import FAILOVER, StorageCluster
from support.waiting import TIMEOUT, wait_until

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
nn = torch.nn

ROWS, DIM = 4096, 16
BYTES = 4 * ROWS * DIM
USERS = torch.linspace(-1, 1, 3 * DIM).view(3, DIM)
ONES = np.ones((1, DIM), np.float32)


class Shop(NamedTuple):
    model: Any
    optimizer: Any
    client: paramo.Cluster
    table: paramo.Table  # through another connection

    def step(self) -> None:
        self.optimizer.zero_grad()
        self.model.goods(torch.tensor([5])).sum().backward()
        self.optimizer.step()


def build() -> Any:
    return nn.ModuleDict({"goods": nn.Embedding(ROWS, DIM, sparse=True)})


@contextlib.contextmanager
def open_shop(other: paramo.Cluster, name: str, **sync: Any) -> Iterator[Shop]:
    model = build()
    plain = torch.optim.SGD(model.parameters(), lr=1)
    with (
        paramo.connect(other.address) as client,
        remote.distribute(model, plain, client, name=name, **sync) as optimizer,
    ):
        model.goods(torch.tensor([5])).sum().backward()
        optimizer.step()
        entry = other.models.show(name)["entries"]["goods.weight"]
        yield Shop(model, optimizer, client, other.table(entry["table"]))


@pytest.fixture
def shop(cluster: paramo.Cluster, name: str) -> Iterator[Shop]:
    with open_shop(cluster, name) as opened:
        yield opened


@pytest.fixture
def quiet_shop(cluster: paramo.Cluster, name: str) -> Iterator[Shop]:
    """A run with a job has no heartbeat, which would change some shards."""
    with open_shop(cluster, name, sync=paramo.Async()) as opened:
        yield opened


def score(model: Any) -> Any:
    """Also compares the scores with those of rows that are pulled anew."""
    with torch.no_grad():
        scores = USERS @ model.goods.weight.T
        assert scores.equal(USERS @ model.goods.weight.clone().T)
    return scores


@pytest.mark.parametrize(
    "mode", [torch.no_grad, torch.inference_mode, torch.enable_grad]
)
def test_further_products_fetch_only_a_row_of_each_shard(
    quiet_shop: Shop, mode: Any
) -> None:
    shop = quiet_shop
    weight = shop.model.goods.weight
    rows = weight.detach().clone()
    products = [
        lambda x: USERS @ x.T,
        lambda x: USERS.expand(2, 3, DIM).contiguous() @ x.T,
        lambda x: nn.functional.linear(USERS, x, torch.ones(ROWS)),
        lambda x: x @ USERS[0],
    ]
    with torch.inference_mode():
        products[0](weight)
    before = shop.client.stats
    with mode():
        for product in products:
            assert product(weight).equal(product(rows))
    after = shop.client.stats
    assert after["pulls"] - before["pulls"] == len(products)
    assert after["bytes_received"] - before["bytes_received"] < BYTES / 4


def test_a_write_to_one_shard_makes_a_product_pull_only_that_shard(
    quiet_shop: Shop, cluster: paramo.Cluster, name: str
) -> None:
    shop = quiet_shop
    other = cluster.table(f"{name}-other", DIM)
    expected = score(shop.model)
    other.push([7], ONES)
    before = shop.client.stats["bytes_received"]
    assert (USERS @ shop.model.goods.weight.T).equal(expected)
    received = shop.client.stats["bytes_received"] - before
    assert round(received / BYTES * cluster.shards) == 1


def test_a_product_of_few_rows_takes_one_pull(shop: Shop) -> None:
    score(shop.model)
    before = shop.client.stats["pulls"]
    USERS @ shop.model.goods.weight[:100].T
    assert shop.client.stats["pulls"] == before + 1


CHANGES = {
    "step": Shop.step,
    "write": lambda x: x.model.goods.weight.data[7].add_(1),
    "load": lambda x: x.model.load_state_dict(build().state_dict()),
    "reset": lambda x: x.model.goods.reset_parameters(),
    "other_push": lambda x: x.table.push([7], ONES),
    "other_assign": lambda x: x.table.assign([ROWS - 1], ONES),
    "other_delete": lambda x: x.table.delete([5]),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_product_follows_a_change(shop: Shop, change: str) -> None:
    before = score(shop.model)
    CHANGES[change](shop)
    assert not score(shop.model).equal(before)


@pytest.mark.parametrize("sync", [paramo.BSP(), paramo.SSP(2), paramo.Async()])
def test_a_product_follows_a_write_to_each_shard(
    cluster: paramo.Cluster, name: str, sync: Any
) -> None:
    with open_shop(cluster, name, sync=sync) as shop:
        before = score(shop.model)
        for key in cluster._core.key_per_shard(shop.table._core):
            shop.table.push([key], ONES)
            assert not (after := score(shop.model)).equal(before)
            before = after


@pytest.mark.parametrize("sync", [paramo.BSP(), paramo.SSP(2), paramo.Async()])
def test_a_product_follows_the_rounds_of_other_workers(
    shop: Shop, name: str, sync: Any
) -> None:
    turn = threading.Barrier(2, timeout=TIMEOUT)
    before = score(shop.model)
    weight = shop.model.goods.weight.detach()
    scores, expected = [], []

    def work(cluster: paramo.Cluster, number: int) -> None:
        table = cluster.table(shop.table.name)
        with cluster.job(f"{name}-others", sync=sync, workers=2) as job:
            for pusher in range(2):
                turn.wait()
                if number == pusher:
                    table.push([7], ONES)
                    job.clock()
                    cluster.flush()
                    scores.append(USERS @ weight.T)
                    expected.append(USERS @ weight.clone().T)
            turn.wait()

    run_workers(shop.client.address, 2, work)
    assert torch.stack(scores).equal(torch.stack(expected))
    assert scores[0].equal(before) == isinstance(sync, paramo.BSP)
    assert not scores[1].equal(scores[0])


def test_a_product_follows_expiry(shop: Shop, cluster: paramo.Cluster) -> None:
    score(shop.model)
    cluster.alter(shop.table.name, expire_after=1)
    weight = shop.model.goods.weight

    def has_expired() -> bool:
        USERS @ weight.T  # keeps the rows while they expire
        return not any(len(x.keys) for x in shop.table.scan())

    wait_until(has_expired, period=0.1)
    score(shop.model)


def test_changed_results_and_other_ranges_leave_the_rows_alone(
    cluster: paramo.Cluster, name: str
) -> None:
    items = remote.Embedding(2 * ROWS, DIM, name=name, cluster=cluster)
    rows = items.weight.detach().clone()
    for part in slice(ROWS), slice(ROWS), slice(ROWS, None), slice(None):
        with torch.no_grad():
            scores = USERS @ items.weight[part].T
            assert scores.equal(USERS @ rows[part].T)
            scores.zero_()
            items.weight[part].clone().zero_()


def test_a_product_follows_writes_before_the_first_step(shop: Shop) -> None:
    twin = copy.deepcopy(shop.model)
    before = score(twin)
    twin.goods.weight.data[7].add_(1)
    assert not score(twin).equal(before)


@pytest.mark.parametrize("is_live", [True, False])
def test_an_attached_model_follows_its_trainer(
    shop: Shop,
    cluster: paramo.Cluster,
    name: str,
    tmp_path: Path,
    is_live: bool,
) -> None:
    served = build()
    store = str(tmp_path)
    shop.optimizer.publish(store).result()
    options = {} if is_live else {"version": "latest", "store": store}
    with remote.attach(served, name, cluster, **options) as attached:
        assert score(served).equal(score(shop.model))
        shop.step()
        expected = score(shop.model)
        if is_live:
            assert score(served).equal(expected)
        else:
            shop.optimizer.publish(store).result()
            wait_until(lambda: attached.refresh() or attached.version == 2)
            assert score(served).equal(expected)


def test_a_dropped_table_is_reported(
    cluster: paramo.Cluster, name: str
) -> None:
    cluster.table(name, dim=DIM).assign([1], ONES)
    with pytest.warns(UserWarning, match="resum"):
        items = remote.Embedding(ROWS, DIM, name=name, cluster=cluster)
        USERS @ items.weight.T
    cluster.drop(name)
    with pytest.raises(paramo.NotFound):
        USERS @ items.weight.T


@pytest.mark.parametrize("end", [Shop.step, lambda x: x.optimizer.close()])
def test_a_step_and_closing_free_the_rows(shop: Shop, end: Any) -> None:
    def count_arrays() -> int:
        gc.collect()
        traces = tracemalloc.take_snapshot().traces
        return sum(x.size == BYTES for x in traces)

    tracemalloc.start()
    try:
        score(shop.model)
        assert count_arrays() == 1
        end(shop)
        assert count_arrays() == 0
    finally:
        tracemalloc.stop()


def test_a_product_follows_a_write_after_a_failover(tmp_path: Path) -> None:
    with StorageCluster(
        tmp_path, servers=2, shards=2, failure_timeout=FAILOVER
    ) as servers:
        servers.start()
        with (
            paramo.connect(servers.address) as other,
            open_shop(other, "shop") as shop,
        ):
            before = score(shop.model)
            servers.kill("server-1")
            assert score(shop.model).equal(before)
            shop.table.push([7], ONES)
            assert not score(shop.model).equal(before)
