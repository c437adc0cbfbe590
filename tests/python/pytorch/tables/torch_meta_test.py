"""A meta embedding starts as it does on a real device, or the start says so."""

import copy
import warnings
from functools import partial

import pytest
from support import young_cluster

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
from paramo.torch.table.meta_init import MetaInitialization  # noqa: E402
from paramo.torch.table.target import initializer_of  # noqa: E402

nn, optim, init = torch.nn, torch.optim, torch.nn.init

young_clusters, address, cluster = young_cluster.FIXTURES

ROWS, DIM = 500, 32
# Importing these frameworks gives warnings of its own.
with_framework = pytest.mark.filterwarnings(
    "ignore", "error::paramo.torch.DifferenceWarning"
)
small = partial(init.normal_, std=0.02)


def zero_padding(weight):
    weight.data.uniform_(-0.1, 0.1)
    weight.data[1] = 0


REPRODUCIBLE = {
    "normal_": small,
    "uniform_": partial(init.uniform_, a=-0.05, b=0.05),
    "trunc_normal_": partial(init.trunc_normal_, std=0.02),
    "xavier_uniform_": init.xavier_uniform_,
    "xavier_normal_": partial(init.xavier_normal_, gain=2),
    "kaiming_uniform_": init.kaiming_uniform_,
    "kaiming_normal_": partial(init.kaiming_normal_, mode="fan_out"),
    "zeros_": init.zeros_,
    "ones_": init.ones_,
    "constant_": partial(init.constant_, val=-3),
    "data": lambda x: x.data.normal_(0, 0.01),
    "scaled": lambda x: x.detach().mul_(-0.1).div_(2),
    "padding": zero_padding,
}
OTHERS = {
    "trunc_normal_": partial(init.trunc_normal_, std=0.02, a=-0.04, b=0.04),
    "orthogonal_": init.orthogonal_,
    "sparse_": partial(init.sparse_, sparsity=0.5),
    "uniform_": init.uniform_,
    "normal_": partial(init.normal_, mean=1),
    "copy_": lambda x: x.data.copy_(torch.rand(ROWS, DIM)),
    "a part": lambda x: x.data[7].zero_(),
}


class Plain(nn.Module):
    def __init__(self, device, write=None):
        super().__init__()
        self.items = nn.Embedding(ROWS, DIM, padding_idx=1, device=device)
        self.top = nn.Linear(DIM, 1)
        self.write = write
        self.prepare()

    def prepare(self):
        if self.write:
            self.write(self.items.weight)


class Resets(Plain):
    def prepare(self):
        self.reset_parameters()

    def reset_parameters(self):
        self.write(self.items.weight)
        init.constant_(self.top.weight, 2)


class Applies(Plain):
    def prepare(self):
        self.apply(self._init_weights)

    def _init_weights(self, module):
        if isinstance(module, nn.Embedding):
            self.write(module.weight)


@pytest.fixture
def start(cluster, name):
    def start(model, **options):
        plain = optim.SGD(model.parameters(), 0.1)
        return remote.distribute(model, plain, cluster, name=name, **options)

    return start


def start_of(model):
    return MetaInitialization(model, [model.items]).starts[model.items]


def assert_alike(ours, theirs):
    """Compares the quantiles, which are within a tenth of the scale."""
    levels = torch.tensor([0.02, 0.25, 0.5, 0.75, 0.98])
    found, wanted = (
        x.detach()[2:].float().quantile(levels) for x in (ours, theirs)
    )
    scale = float(theirs.detach().float().std())
    torch.testing.assert_close(found, wanted, rtol=0, atol=0.1 * scale)


@pytest.mark.parametrize("write", REPRODUCIBLE)
def test_a_models_method_gives_the_initializer(start, capsys, write):
    write = REPRODUCIBLE[write]
    model = Resets("meta", write)
    init.constant_(model.top.weight, 5)
    assert start_of(Applies("meta", write))[::2] == start_of(model)[::2]
    with start(model):
        assert_alike(model.items.weight, Resets("cpu", write).items.weight)
        assert not model.items.weight[1].any()
        assert model.top.weight.eq(5).all()
    assert "as in Resets.reset_parameters" in capsys.readouterr().err


@pytest.mark.parametrize("name", OTHERS)
def test_a_method_without_an_equal_initializer_is_named(name):
    assert name in start_of(Resets("meta", OTHERS[name])).inexact


def test_an_approximate_initializer_gives_a_warning(start):
    model = Resets("meta", OTHERS["trunc_normal_"])
    expected = r'Normal\(0.02\).*trunc_normal_.*"init"'
    with pytest.warns(remote.DifferenceWarning, match=expected):
        start(model).close()


@pytest.mark.parametrize("write", [*REPRODUCIBLE.values(), *OTHERS.values()])
def test_a_write_in_the_constructor_is_never_silent(start, capsys, write):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        start(Plain("meta", write)).close()
    [said] = [
        str(x.message) for x in caught
    ] + capsys.readouterr().err.splitlines()
    assert "'items' start from Normal(1)" in said and '"init"' in said


def test_a_visible_write_outside_the_methods_gives_a_warning(start):
    applied = Resets("meta", small)
    applied.items.apply(lambda x: init.xavier_uniform_(x.weight))
    for model in Plain("meta", small), applied:
        with pytest.warns(remote.DifferenceWarning, match='recorded.*"init"'):
            start(model, existing="reset").close()


def test_the_option_init_settles_the_question(start, capsys):
    model = Plain("meta", small)
    with start(model, table_options={"init": paramo.Constant(3)}):
        assert model.items.weight[2].eq(3).all()
    assert not capsys.readouterr().err


def test_only_the_methods_that_the_program_calls_count():
    class Unused(Resets):
        def prepare(self):
            pass

    class Outer(nn.Module):
        def __init__(self):
            super().__init__()
            self.inner = Resets("meta", small)
            self.init_weights()

        items = property(lambda self: self.inner.items)

        @torch.no_grad()
        def init_weights(self):
            self.items.weight.mul_(0.5)

    assert start_of(Unused("meta", small))[:3] == (paramo.Normal(1), None, None)
    assert start_of(Outer())[::2] == (paramo.Normal(0.01), None)
    copied = copy.deepcopy(Resets("meta", small))
    assert start_of(copied)[::2] == (paramo.Normal(0.02), None)


def test_the_examination_changes_nothing():
    class Tangled(Resets):
        def reset_parameters(self):
            small(self.items.weight)
            self.listed = getattr(self, "listed", [self.top])
            self.listed[0].weight.data.add_(torch.rand((), device="cpu"))
            self.top.bias = nn.Parameter(torch.zeros(1))

    model = Tangled("meta")
    before = model.top.weight.clone(), model.top.bias, torch.get_rng_state()
    assert start_of(model).initializer == paramo.Normal(0.02)
    assert model.top.weight.equal(before[0]) and model.top.bias is before[1]
    assert torch.get_rng_state().equal(before[2])


@pytest.mark.filterwarnings("ignore:.*took no step")
@pytest.mark.parametrize("dense", ["servers", "allreduce"])
@pytest.mark.parametrize("existing", ["resume", "adapt"])
def test_a_stored_table_keeps_its_initializer(start, capsys, dense, existing):
    model = Resets("meta", init.xavier_uniform_)
    with start(model, dense=dense, run="first") as optimizer:
        model.top(model.items(torch.tensor([3]))).sum().backward()
        optimizer.step()
        rows = model.items.weight.detach().clone()
    capsys.readouterr()
    # The second option makes the adaptation replace the table.
    options = {"storage": "f16"} if existing == "adapt" else {}
    for model in Resets("meta", small), Plain("meta", small):
        with start(
            model,
            dense=dense,
            existing=existing,
            table_options=options,
            run=type(model).__name__,
        ):
            for own in model.items, copy.deepcopy(model.items):
                torch.testing.assert_close(
                    own.weight.detach().clone(), rows, atol=1e-3, rtol=0
                )
    assert "the rows of" not in capsys.readouterr().err


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
@pytest.mark.parametrize("existing", ["resume", "adapt"])
@pytest.mark.parametrize("kind", [Resets, Plain])
def test_a_growing_table_names_its_initializer(start, dense, existing, kind):
    def grown(device):
        model = kind(device, small)
        model.items = nn.Embedding(2 * ROWS, DIM, padding_idx=1, device=device)
        model.prepare()
        return model

    def train(model, run, **options):
        with start(model, dense=dense, run=run, **options) as optimizer:
            model.top(model.items(torch.tensor([3]))).sum().backward()
            optimizer.step()
            return model.items.weight.detach().clone()

    first = train(Plain("cpu"), "first")
    with pytest.warns(remote.DifferenceWarning, match='new rows.*"adapt"'):
        train(grown("meta"), "second", existing=existing)
    option = {"init": paramo.Normal(0.02)}
    rows = train(grown("meta"), "third", existing="adapt", table_options=option)
    assert rows[4:ROWS].equal(first[4:])
    assert_alike(rows[ROWS:], grown("cpu").items.weight)


def test_the_dense_layers_of_a_meta_model_follow_its_method(start):
    with torch.device("meta"):
        model = Resets(None, small)
    with start(model):
        assert model.top.weight.eq(2).all()
        assert_alike(model.items.weight, small(torch.empty(ROWS, DIM)))


def test_a_method_cannot_allocate_a_large_table(start):
    class Copies(Resets):
        def prepare(self):
            self.items = nn.Embedding(10**12, DIM)
            self.reset_parameters()

        def reset_parameters(self):
            self.items.weight.data.copy_(torch.randn(10**12, DIM))

    with torch.device("meta"):
        model = Copies(None)
    options = {"init": paramo.Zeros()}
    with pytest.warns(remote.DifferenceWarning, match="Copies.reset.*1 GiB"):
        start(model, table_options=options).close()


def test_a_tied_meta_embedding_is_allocated_and_initialized(start):
    def tied(model):
        model.head = nn.Linear(DIM, ROWS, bias=False, device="meta")
        model.head.weight = model.items.weight
        return model

    with start(model := tied(Resets("meta", small))):
        assert type(model.items) is nn.Embedding
        assert_alike(model.head.weight, small(torch.empty(ROWS, DIM)))
    with pytest.warns(
        remote.DifferenceWarning, match="lost its initialization"
    ):
        start(tied(Plain("meta", small)), existing="reset").close()


@with_framework
@pytest.mark.parametrize("is_whole", [False, True])
def test_the_init_weights_of_transformers(start, is_whole):
    transformers = pytest.importorskip("transformers")

    class Model(transformers.PreTrainedModel):
        config_class = transformers.BertConfig

        def __init__(self, device):
            super().__init__(transformers.BertConfig(initializer_range=0.05))
            self.items = nn.Embedding(ROWS, DIM, padding_idx=0, device=device)
            self.top = nn.Linear(DIM, ROWS)
            self.post_init()

    with torch.device("meta" if is_whole else "cpu"):
        model = Model("meta")
    plain = Model("cpu")
    with start(model):
        assert_alike(model.items.weight, plain.items.weight)
        assert_alike(model.top.weight, plain.top.weight)


@with_framework
@pytest.mark.parametrize("kind", ["EmbeddingBag", "Embedding"])
def test_the_configuration_of_torchrec(start, capsys, kind):
    torchrec = pytest.importorskip("torchrec")

    def build():
        config = getattr(torchrec, f"{kind}Config")(
            ROWS,
            DIM,
            "videos",
            data_type=torchrec.DataType.FP16,
            init_fn=lambda weight: small(weight),
        )
        collection = getattr(torchrec, f"{kind}Collection")
        return collection([config], device=torch.device("meta"))

    with start(model := build()):
        table = next(model.parameters()).source.rows.table
        assert initializer_of(table).std == pytest.approx(0.02)
    assert 'table_options={"storage": "f16"}' in capsys.readouterr().err
    start(build(), existing="reset", table_options={"storage": "f16"}).close()
    assert "data_type" not in capsys.readouterr().err
