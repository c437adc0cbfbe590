"""torch.distributed.checkpoint saves tables and moments, and takes no step."""

import pytest
from support.combinations import covering

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
dcp = pytest.importorskip("torch.distributed.checkpoint")
states = pytest.importorskip("torch.distributed.checkpoint.state_dict")
savers = pytest.importorskip("pytorch.fixtures.checkpoint_savers")
nn, optim, close = torch.nn, torch.optim, torch.testing.assert_close

pytestmark = pytest.mark.filterwarnings("ignore:torch.distributed is")

IDS = torch.tensor([[0, 1], [1, 3], [2, 2]])
HASHES = IDS * (2**61 + 7)


class Model(nn.Module):
    def __init__(self, kind, cluster, name, url):
        super().__init__()
        torch.manual_seed(0)
        self.top, self.ids = nn.Linear(2, 1), IDS
        options = {"cluster": cluster, "name": name, "init": paramo.Constant(1)}
        if kind in ("plain", "converted"):
            self.rows = nn.EmbeddingBag(5, 2)
        elif kind == "own rule":
            self.ids = HASHES
            self.rows = remote.EmbeddingBag(
                None, 2, rule=paramo.Adam(0.1), **options
            )
        else:
            self.ids = HASHES
            self.rows = remote.EmbeddingBag(
                5 if kind == "hashed with a size" else None,
                2,
                snapshots=url if kind == "snapshots" else None,
                **options,
            )

    def forward(self):
        return self.top(self.rows(self.ids))


class Run:
    def __init__(self, address, name, kind, rule, folder):
        self.cluster, self.folder = paramo.connect(address), folder / "dcp"
        self.model = Model(kind, self.cluster, name, str(folder / "store"))
        groups = [{"params": [p]} for p in self.model.parameters()]
        self.model.rows.requires_grad_()
        self.optimizer = rule(groups, lr=0.1)
        if kind != "plain":
            self.optimizer = remote.distribute(
                self.model,
                self.optimizer,
                self.cluster,
                name=f"{name}-model",
                tables="rows" if kind == "converted" else [],
            )

    def train(self, steps):
        for _ in range(steps):
            self.optimizer.zero_grad()
            (self.model() - 3).square().mean().backward()
            self.optimizer.step()
            self.state()
        return self.model().detach()

    def state(self):
        weights, moments = states.get_state_dict(self.model, self.optimizer)
        return {"model_state_dict": weights, "optim_state_dict": moments}

    def load(self):
        state = self.state()
        dcp.load(state, checkpoint_id=self.folder)
        states.set_state_dict(self.model, self.optimizer, **state)


@pytest.mark.filterwarnings("ignore:.*only in the rows")
@pytest.mark.parametrize(
    "saver, loader, rule",
    [
        ("converted", "plain", optim.Adagrad),
        ("plain", "converted", optim.Adagrad),
        ("converted", "converted", optim.Adam),
        ("converted", "converted", optim.SGD),
        ("hashed", "hashed", optim.Adam),
        ("hashed with a size", "hashed with a size", optim.Adagrad),
        ("snapshots", "snapshots", optim.Adagrad),
        ("own rule", "own rule", optim.SGD),
    ],
)
def test_a_new_run_continues_from_a_checkpoint(
    address, name, tmp_path, saver, loader, rule
):
    first = Run(address, f"{name}-a", saver, rule, tmp_path)
    second = Run(address, f"{name}-b", loader, rule, tmp_path)
    with first.cluster, second.cluster:
        first.train(2)
        dcp.async_save(first.state(), checkpoint_id=first.folder).result()
        expected = first.train(2)
        for run in (second, first):
            run.load()
            close(run.train(2), expected)


@covering(kind=["hashed", "snapshots", "own rule"], saver=savers.SAVERS)
def test_a_direct_state_dict_loads_into_a_new_table(
    address, name, tmp_path, kind, saver
):
    first = Run(address, f"{name}-a", kind, optim.SGD, tmp_path)
    second = Run(address, f"{name}-b", kind, optim.SGD, tmp_path)
    with first.cluster, second.cluster:
        expected = first.train(2)
        saved, state = first.model.state_dict(), second.model.state_dict()
        torch.save(saved, tmp_path / "file")
        loaded = torch.load(tmp_path / "file", weights_only=True)
        assert {type(x) for x in loaded.values()} == {torch.Tensor}
        savers.start_save(saver, saved, first.folder)()
        dcp.load(state, checkpoint_id=first.folder)
        second.model.load_state_dict(state)
        close(second.model().detach(), expected)


def test_reading_the_state_takes_no_step(address, name, tmp_path):
    plain, ours = (
        Run(address, name, kind, optim.Adagrad, tmp_path)
        for kind in ("plain", "converted")
    )
    with plain.cluster, ours.cluster:
        ours.state()
        close(ours.train(3), plain.train(3))
        ours.optimizer.zero_grad()
        pushes = ours.cluster.stats["pushes"]
        assert ours.state()["optim_state_dict"]["state"]["rows.weight"]
        assert ours.cluster.stats["pushes"] == pushes


def test_a_scheduled_rate_of_another_run_needs_the_scheduler(address, name):
    def start(label):
        model = nn.Sequential(nn.Embedding(5, 2), nn.Linear(2, 1))
        plain = optim.SGD(model.parameters(), 0.1)
        scheduler = optim.lr_scheduler.ExponentialLR(plain, 0.5)
        options = {"run": label, "existing": "reset", "dense": "external"}
        made = remote.distribute(model, plain, cluster, name=name, **options)
        return model, made, scheduler

    with paramo.connect(address) as cluster:
        model, optimizer, scheduler = start("a")
        with optimizer:
            model(IDS).sum().backward()
            optimizer.step()
            scheduler.step()
            saved = model.state_dict(), optimizer.state_dict()
        model, optimizer, _ = start("b")
        with pytest.raises(paramo.InvalidArgument, match="scheduler="):
            with optimizer:
                model.load_state_dict(saved[0])
                optimizer.load_state_dict(saved[1])
                model(IDS).sum().backward()
                optimizer.step()
