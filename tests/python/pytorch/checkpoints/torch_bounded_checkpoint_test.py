"""Checkpoints and conversions of tables with admission or max_rows."""

import io

import numpy as np
import pytest
from support.background import Background
from support.combinations import covering
from support.storage_cluster import StorageCluster

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

from paramo.torch import Embedding, distribute  # noqa: E402

SIZE, LIMIT = 6000, 2000
IDS = torch.arange(1, 501)
INIT = {"init": paramo.Uniform(0.1)}
LIMITS = [{"max_rows": LIMIT}, {"admit_after": 3}]


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    root = tmp_path_factory.mktemp("bounded")
    with StorageCluster(root, servers=2, shards=8) as servers:
        servers.start()
        yield servers


@pytest.fixture(scope="module")
def cluster(servers):
    with paramo.connect(servers.address) as cluster:
        yield cluster


def build():
    return torch.nn.Sequential(torch.nn.Embedding(SIZE, 4, padding_idx=0))


def stored_keys(table):
    return {key for batch in table.scan() for key in batch.keys}


class Run:
    def __init__(
        self, servers, cluster, name, options, existing="reset", rule=None
    ):
        self.background = Background(servers)
        self.model = build()
        plain = (rule or torch.optim.Adagrad)(self.model.parameters(), lr=0.1)
        self.optimizer = distribute(
            self.model,
            plain,
            cluster,
            name=name,
            existing=existing,
            table_options=options,
        )
        self.table = self.model[0]._rows.table
        self.background.finish("trimming")
        assert len(self.keys()) <= options.get("max_rows", SIZE)

    def keys(self):
        return stored_keys(self.table)

    def train(self, ids=IDS):
        for _ in range(4):
            self.optimizer.zero_grad()
            self.model(ids).square().sum().backward()
            self.optimizer.step()
        return self.rows()

    def rows(self):
        return self.model(IDS).detach().clone()

    def save(self):
        file = io.BytesIO()
        torch.save([self.model.state_dict(), self.optimizer.state_dict()], file)
        file.seek(0)
        return torch.load(file, weights_only=True)


@covering(limits=LIMITS, storage=["bf16", "f32"])
@pytest.mark.parametrize("step", [1, -1], ids=["model first", "moments first"])
def test_a_rollback_stores_the_saved_rows(
    servers, cluster, name, limits, storage, step
):
    run = Run(servers, cluster, name, limits | INIT | {"storage": storage})
    with run.optimizer:
        for keys, values, state in run.table.scan(state=True):
            state["last_use"] -= 3600  # ages have a resolution of one second
            run.table.assign(keys, values, state)
        trained = run.train()
        run.background.finish("trimming")
        keys, moments = run.keys(), run.table.read(IDS).state["square_sum"]
        saved = run.save()
        run.train(IDS + 250)
        run.background.finish("trimming")
        targets = [run.model, run.optimizer]
        for target, state in list(zip(targets, saved, strict=True))[::step]:
            target.load_state_dict(state)
        assert torch.equal(run.rows(), trained)
        assert set(IDS.tolist()) <= run.keys() <= keys | {0}
        assert not run.model(torch.tensor([0])).any()
        np.testing.assert_array_equal(
            run.table.read(IDS).state["square_sum"], moments
        )


def test_a_checkpoint_loads_into_other_initial_values(servers, cluster, name):
    run = Run(servers, cluster, name, {"max_rows": LIMIT} | INIT)
    with run.optimizer:
        trained = run.train()
        run.background.finish("trimming")
        keys = run.keys()
        weights = run.save()[0]
    plain = build()
    plain.load_state_dict(weights)
    assert torch.equal(plain(IDS), trained)

    other = Run(servers, cluster, f"{name}-2", {"max_rows": 2 * LIMIT} | INIT)
    with other.optimizer:
        before = other.train()
        with pytest.raises(paramo.InvalidArgument, match="max_rows is 4000"):
            other.model.load_state_dict(plain.state_dict())
        assert torch.equal(other.rows(), before)
        other.model.load_state_dict(weights)
        assert len(other.keys()) <= LIMIT
        assert set(IDS.tolist()) <= other.keys() <= keys | {0}
        assert torch.equal(other.rows(), trained)


@pytest.mark.parametrize("size", [SIZE, None], ids=["sized", "hashed"])
def test_loaded_rows_are_dropped_in_the_saved_order(
    servers, cluster, name, size
):
    table = Embedding(size, 4, name=name, cluster=cluster, max_rows=2 * LIMIT)
    model = torch.nn.Sequential(table)
    plain = torch.optim.Adagrad(model.parameters(), lr=0.1)
    with distribute(model, plain, cluster, name=name) as optimizer:
        for ids in (torch.arange(LIMIT), IDS):
            optimizer.zero_grad()
            model(ids).sum().backward()
            optimizer.step()
        weights, moments = model.state_dict(), optimizer.state_dict()
        model.load_state_dict(weights)
        optimizer.load_state_dict(moments)
        rows = cluster.alter(name, max_rows=LIMIT * 3 // 4)
        Background(servers).finish("trimming")
        assert len(stored_keys(rows)) <= LIMIT * 3 // 4
        assert set(IDS.tolist()) <= stored_keys(rows)


def test_a_module_above_max_rows_needs_init(servers, cluster, name):
    with pytest.raises(paramo.InvalidArgument, match="(?s)max_rows.*init"):
        Run(servers, cluster, name, {"max_rows": LIMIT}).optimizer.close()


@pytest.mark.parametrize("rule", [torch.optim.Adagrad, torch.optim.SGD])
def test_a_conversion_drops_the_oldest_rows(servers, cluster, name, rule):
    """The other rows are older, or of the same second and only uploaded."""
    run = Run(servers, cluster, name, INIT)
    with run.optimizer:
        trained = run.train()
        keys, values, state = run.table.read(np.arange(SIZE))
        others = ~np.isin(keys, IDS)
        state["last_use"][:] = state["last_use"].max()
        # Each kind alone has more rows than the limit.
        older = others & (keys % 2 == 0)
        state["count"][others] = 1
        state["last_use"][older] -= 60
        state["count"][older] = 9
        run.table.assign(keys, values, state)
    options = INIT | {"max_rows": LIMIT, "storage": "bf16"}
    run = Run(servers, cluster, name, options, "adapt", rule)
    with run.optimizer:
        torch.testing.assert_close(run.rows(), trained, rtol=0.01, atol=0)
