"""A tensor on the meta device never loses its initialization in silence."""

import copy

import pytest
from support import young_cluster

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
nn, optim = torch.nn, torch.optim

young_clusters, address, cluster = young_cluster.FIXTURES

ROWS, DIM = 500, 32
SMALL = {"init": paramo.Normal(0.02)}


class Model(nn.Module):
    def __init__(self, device=None, rows=ROWS, dim=DIM, std=0.02):
        super().__init__()
        self.items = nn.Embedding(rows, dim, padding_idx=1, device=device)
        self.top = nn.Linear(dim, 1)
        self.items.weight.data.normal_(0, std)


def built(*args, **options):
    with remote.building(min_bytes=0):
        return Model(*args, **options)


@pytest.fixture
def train(cluster, name):
    def train(model, **options):
        """Returns the rows before one step and after it."""
        plain = optim.SGD(model.parameters(), 0.1)
        with remote.distribute(
            model, plain, cluster, name=name, **options
        ) as optimizer:
            twin = copy.deepcopy(model.items)
            before = twin.weight.detach().clone()
            model.top(model.items(torch.tensor([3]))).sum().backward()
            optimizer.step()
            return before, model.items.weight.detach().clone()

    return train


def refused(pattern):
    return pytest.raises(paramo.InvalidArgument, match=f"(?s){pattern}")


def test_the_option_init_settles_the_question(train, capsys):
    model = Model("meta")
    with refused("'items' is on the meta device.*building.*\"init\""):
        train(model)
    rows, _ = train(model, table_options={"init": paramo.Constant(3)})
    assert rows[:3, 0].tolist() == [3, 0, 3]
    assert not capsys.readouterr().err
    with refused("meta device"):
        train(Model("meta"), existing="reset")
    with refused("meta device"):
        train(Model("meta", dim=4), existing="adapt")


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
@pytest.mark.parametrize("existing", ["resume", "adapt"])
def test_a_stored_table_keeps_its_initializer(train, capsys, dense, existing):
    _, rows = train(built(), dense=dense, run="first")
    assert "'items' start from Normal(0.02)" in capsys.readouterr().err
    # The second option makes the adaptation replace the table.
    options = {"storage": "f16"} if existing == "adapt" else {}
    for run, model in ("meta", Model("meta")), ("built", built(std=1)):
        before, after = train(
            model,
            dense=dense,
            existing=existing,
            table_options=options,
            run=run,
        )
        torch.testing.assert_close(before, rows, atol=1e-3, rtol=0)
        rows = after
    assert "the rows of" not in capsys.readouterr().err


@pytest.mark.parametrize("existing", ["resume", "adapt"])
@pytest.mark.parametrize("build", [Model, built])
def test_a_growing_table_names_its_initializer(train, existing, build):
    _, first = train(Model(std=1), run="first")
    with pytest.warns(remote.DifferenceWarning, match='new rows.*"adapt"'):
        train(build("meta", 2 * ROWS), run="second", existing=existing)
    rows, _ = train(
        build("meta", 2 * ROWS),
        run="third",
        existing="adapt",
        table_options=SMALL,
    )
    assert rows[4:ROWS].equal(first[4:])
    assert rows[ROWS:].std() == pytest.approx(0.02, rel=0.1)


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_a_dense_meta_layer_needs_stored_values(train, dense):
    with torch.device("meta"):
        model = Model()
    with refused("top.weight is on the meta device.*building.*to_empty"):
        train(model, dense=dense, table_options=SMALL)
    twin = built()
    train(twin, dense=dense, run="first")
    train(model, dense=dense, run="second", existing="resume")
    # The gradient of the bias is 1, and the rate is 0.1.
    torch.testing.assert_close(model.top.bias, twin.top.bias - 0.1)


def test_a_tied_meta_embedding_is_refused(train):
    model = Model("meta")
    model.head = nn.Linear(DIM, ROWS, bias=False, device="meta")
    model.head.weight = model.items.weight
    with refused("items.weight is on the meta device and is not a table"):
        train(model)
