"""A model from `building` starts as it does when it is built as usual."""

import copy
import io
import threading
from functools import partial

import pytest
from support import young_cluster
from support.jobs import run_workers

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
nn, optim, init = torch.nn, torch.optim, torch.nn.init

young_clusters, address, cluster = young_cluster.FIXTURES

ROWS, DIM, HUGE = 500, 32, 10**11
PRETRAINED = torch.arange(ROWS * DIM).view(ROWS, DIM) / 1000
# Importing these frameworks gives warnings of its own.
with_framework = pytest.mark.filterwarnings(
    "ignore", "error::paramo.torch.DifferenceWarning"
)
small = partial(init.normal_, std=0.02)
building = partial(remote.building, min_bytes=ROWS * DIM)


def constant_rows(weight):
    weight.data.uniform_(-0.1, 0.1)
    weight.data[0] = 0.5
    weight.data[[1, 2]] = 0.25
    weight.data *= 2


def by_inverse_erf(weight):
    """Truncates at two deviations, as timm does."""
    values = weight.data.uniform_(-0.9545, 0.9545).erfinv_()
    values.mul_(0.1 * 2**0.5).add_(1).clamp_(min=0.8 - 1e-5, max=1.2 + 1e-5)


REPRODUCIBLE = {
    "default": lambda x: None,
    "normal_": small,
    "mean": partial(init.normal_, mean=1, std=0.1),
    "uniform_": init.uniform_,
    "trunc_normal_": partial(init.trunc_normal_, std=0.02, a=-0.01, b=0.04),
    "erfinv_": by_inverse_erf,
    "xavier_normal_": lambda x: init.xavier_normal_(x.data, gain=2),
    "kaiming_uniform_": init.kaiming_uniform_,
    "constant_": partial(init.constant_, val=-3),
    "assigned number": lambda x: x.data.__setitem__(slice(None), 2),
    "scaled": lambda x: x.detach().uniform_().mul_(-3).div_(2).sub_(1, alpha=2),
    "fmod_": lambda x: x.data.normal_().fmod_(2).mul_(0.01).add_(0.0),
    "constant rows": constant_rows,
    "index_fill_": lambda x: x.data.index_fill_(0, torch.tensor([2]), 0.5),
    "without padding": lambda x: small(x[2:]),
}
OTHERS = {
    "orthogonal_": lambda x: init.orthogonal_(x),
    "index_": partial(init.sparse_, sparsity=0.5),  # index_put_ or index_fill_
    "tanh_": lambda x: x.data.tanh_().mul_(2),
    "clamp_": lambda x: x.data.clamp_(-1, 1),
    "fmod_": lambda x: x.data.fmod_(1),
    "mul_": lambda x: x.data.mul_(torch.rand(DIM)),
    "zero_ on a part": lambda x: x.data[:, 0].zero_(),
}


class Model(nn.Module):
    def __init__(self, write=small, rows=ROWS, kind=nn.Embedding, **options):
        super().__init__()
        self.items = kind(rows, DIM, padding_idx=1, **options)
        self.top = nn.Linear(DIM, 1)
        write(self.items.weight)
        self.to("cpu")

    def forward(self, ids):
        return self.top(self.items(ids)).sum()


def built(*args, **options):
    with building():
        return Model(*args, **options)


@pytest.fixture
def start(cluster, name):
    def start(model, kind=optim.Adam, **options):
        plain = kind(model.parameters(), 0.1)
        return remote.distribute(model, plain, cluster, name=name, **options)

    return start


def refused(pattern):
    return pytest.raises(paramo.InvalidArgument, match=f"(?s){pattern}")


def is_table(module):
    return isinstance(module, remote.Embedding | remote.EmbeddingBag)


def assert_alike(ours, theirs):
    """Bounds the Kolmogorov-Smirnov distance. For 8,000 values or more of two
    equal distributions, it exceeds 0.04 with a probability below 1e-5."""
    ours, theirs = (
        x.detach()[3:].float().flatten().sort().values for x in (ours, theirs)
    )
    points = torch.cat([ours, theirs])
    shares = [torch.searchsorted(x, points) / len(x) for x in (ours, theirs)]
    assert (shares[0] - shares[1]).abs().max() < 0.04


@pytest.mark.parametrize("write", REPRODUCIBLE.values(), ids=REPRODUCIBLE)
def test_the_rows_have_the_programs_distribution(start, write):
    model, plain = built(write), Model(write)
    with start(model):
        rows = model.items.weight.detach().clone()
        assert len(model.items._rows.stored()[0]) <= 3
    assert_alike(rows, plain.items.weight)
    for ours, theirs in zip(rows[:3], plain.items.weight, strict=False):
        is_constant = theirs.eq(theirs[0]).all()
        assert ours.equal(theirs) if is_constant else ours.std() > 0


@pytest.mark.parametrize("cause", OTHERS)
def test_other_writes_need_the_option_init(start, cause):
    model = built(OTHERS[cause])
    with refused(f'items.*because of {cause}.*"init".*min_bytes'):
        start(model)
    with start(model, table_options={"init": paramo.Constant(3)}):
        assert model.items.weight[:2, 0].tolist() == [3, 0]
    resumed = built(OTHERS[cause])
    with start(resumed, existing="resume"):
        assert resumed.items.weight[5].eq(3).all()


@pytest.mark.parametrize("dense", ["servers", "allreduce", "external"])
@pytest.mark.parametrize("kind", [nn.Embedding, nn.EmbeddingBag])
def test_a_huge_embedding_trains_like_a_plain_one(start, dense, kind):
    ones = partial(init.constant_, val=1)
    with remote.building():
        model = Model(ones, HUGE, kind)
    plain = Model(ones, ROWS, kind)
    plain.top.load_state_dict(model.top.state_dict())
    ids = torch.tensor([[1, 7, 9]])
    with start(model, optim.Adagrad, dense=dense) as ours:
        theirs = optim.Adagrad(plain.parameters(), 0.1)
        for module, optimizer in [(model, ours), (plain, theirs)] * 2:
            optimizer.zero_grad()
            module(ids).backward()
            optimizer.step()
        torch.testing.assert_close(model(ids), plain(ids))


def test_writes_and_copies_after_the_block_are_followed(start):
    original = built()
    model = copy.deepcopy(original).to(torch.bfloat16)
    model.items.weight.data.mul_(10)
    earlier_view = model.items.weight.data
    with start(model, dense="allreduce"):
        assert model.items(torch.tensor(3)).dtype == torch.bfloat16
        assert_alike(model.items.weight, 10 * Model().items.weight)
        with refused("before it became a table"):
            earlier_view.zero_()
    assert_alike(original.items.weight[:250], Model().items.weight)


def test_copies_in_one_model_are_refused(start):
    model = built()
    model.target = copy.deepcopy(model.items)
    with refused("'items' and 'target' are copies"):
        start(model)
    model.target.weight.data.copy_(model.items.weight)
    with refused("'target'.*a copy of another weight"):
        start(model)


def test_rows_that_were_read_keep_their_values(start):
    model = built(rows=HUGE)
    ids = torch.tensor([4, HUGE - 1])
    before = model.items(ids).detach(), model.items.weight[8].detach().clone()
    with start(model):
        assert model.items(ids).equal(before[0])
        assert model.items.weight.detach()[8].equal(before[1])


@pytest.mark.parametrize(
    "read",
    [
        torch.mean,
        torch.clone,
        lambda x: x.data_ptr(),
        lambda x: x.share_memory_(),
        lambda x: torch.zeros(ROWS, DIM).copy_(x),
        lambda x: torch.ones(DIM) @ x.T,
        lambda x: x.detach().numpy(),
        lambda x: torch.save(x, io.BytesIO()),
    ],
)
def test_reading_all_rows_is_refused(read):
    with refused("needs the values.*min_bytes"):
        read(built().items.weight)


@pytest.mark.parametrize(
    "write",
    [
        lambda x: x.data.copy_(PRETRAINED),
        lambda x: setattr(x, "data", PRETRAINED.clone()),
    ],
)
def test_real_values_stay_real(write):
    with building():
        loaded = nn.Embedding.from_pretrained(PRETRAINED)
    for module in built(write).items, loaded:
        assert type(module.weight) is nn.Parameter
        assert module.weight.equal(PRETRAINED)


def test_pretrained_rows_reach_the_table(start):
    whole, part = built(), built()
    whole.load_state_dict(whole.state_dict() | {"items.weight": PRETRAINED})
    part.items.weight.data[100:] = PRETRAINED[100:]
    for model, first in (whole, 0), (part, 100):
        with start(model, optim.SGD, existing="reset"):
            assert model.items.weight[first:].equal(PRETRAINED[first:])


def test_an_embedding_that_is_no_table_is_allocated(start):
    with building():
        model = Model()
        model.few = nn.Embedding(5, DIM)
        model.tied, model.later, model.left_out = (
            Model().items for _ in range(3)
        )
        model.head = nn.Linear(DIM, ROWS)
        model.head.weight = model.tied.weight
    for module in model.few, model.tied:
        assert type(module.weight) is nn.Parameter
    model.other_head = nn.Linear(DIM, ROWS)
    model.other_head.weight = model.later.weight
    with start(model, optim.Adagrad, tables=["items"], dense="allreduce") as x:
        assert is_table(model.items)
        for module in model.tied, model.later, model.left_out:
            assert type(module.weight) is nn.Parameter
            assert_alike(module.weight, Model().items.weight)
        model.left_out(torch.tensor(3)).sum().backward()
        x.step()


def test_replicate_needs_all_values(cluster, name):
    model = built()
    plain = optim.SGD(model.parameters(), 0.1)
    with refused('unallocated.*dense="allreduce"'):
        remote.replicate(model, plain, cluster, name=name)
    model.items.weight.data.copy_(PRETRAINED)
    with remote.replicate(model, plain, cluster, name=name) as optimizer:
        model(torch.tensor(3)).backward()
        optimizer.step()
    changed = model.items.weight.ne(PRETRAINED).any(1)
    assert changed.nonzero().tolist() == [[3]]


def test_one_worker_announces_the_initializer(address, name, capsys):
    def work(cluster, number):
        plain = optim.SGD(models[number].parameters(), 0.1)
        options = {"name": name, "dense": "allreduce", "workers": 2}
        with remote.distribute(models[number], plain, cluster, **options) as x:
            models[number](torch.tensor(3)).backward()
            x.step()

    models = built(), built()
    run_workers(address, 2, work)
    assert capsys.readouterr().err.count("start from Normal(0.02)") == 1


@pytest.mark.parametrize("write", ["default", "trunc_normal_", "scaled"])
def test_the_seed_of_pytorch_decides_the_rows(start, cluster, write):
    def first_rows(seed):
        if seed:
            torch.manual_seed(seed)
        with building():
            model = nn.Embedding(ROWS, DIM)
            REPRODUCIBLE[write](model.weight)
        with start(model, existing="reset"):
            return model.weight.detach().clone()

    first = first_rows(1)
    count = len(cluster.tables())
    assert first.ne(first_rows(None)).all()
    assert first.ne(first_rows(2)).all()
    assert first.equal(first_rows(1))
    assert len(cluster.tables()) == count


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_workers_with_other_seeds_share_the_first_rows(address, name, dense):
    def work(run, cluster, number):
        model = models[number]
        plain = optim.SGD(model.parameters(), 0.1)
        options = {"dense": dense, "sync": paramo.BSP(), "workers": 2}
        options["run"] = run
        with remote.distribute(
            model, plain, cluster, name=name, existing="resume", **options
        ) as optimizer:
            rows = model.items(torch.arange(4, 9)).detach().clone()
            model(torch.tensor(3)).backward()
            optimizer.step()
        return rows

    found = []
    for run in "first", "second":
        models = built(), built()
        found += run_workers(address, 2, partial(work, run))
    assert all(map(found[0].equal, found))


@pytest.mark.parametrize("has_snapshots", [False, True])
@pytest.mark.parametrize("dense", ["servers", "allreduce", "external"])
def test_a_checkpoint_brings_the_seed_of_its_untrained_rows(
    start, tmp_path, dense, has_snapshots
):
    options = {"snapshots": str(tmp_path)} if has_snapshots else {}
    start = partial(start, dense=dense, table_options=options, existing="reset")
    ids = torch.tensor([1, 3, 4, HUGE - 1])

    def train(model, optimizer):
        optimizer.zero_grad()
        model(torch.tensor(3)).backward()
        optimizer.step()
        return model.items(ids).detach().clone()

    with start(model := built(rows=HUGE), run="first") as optimizer:
        train(model, optimizer)
        saved = copy.deepcopy((model.state_dict(), optimizer.state_dict()))
        expected = train(model, optimizer)
    with start(model := built(rows=HUGE), run="second") as optimizer:
        model.load_state_dict(saved[0])
        optimizer.load_state_dict(saved[1])
        torch.testing.assert_close(train(model, optimizer), expected)


def test_the_meta_device_within_the_block(start):
    with remote.building():
        model = Model(device="meta")
    with start(model):
        assert_alike(model.items.weight, Model().items.weight)
    with building(), torch.device("meta"):
        model = nn.Embedding(ROWS, DIM)
    with refused("construction under torch.device"):
        start(model, existing="reset")


def test_a_built_model_is_attached_without_its_rows(start, cluster, name):
    model, served = built(rows=HUGE), built(rows=HUGE)
    ids = torch.tensor([3, HUGE - 1])
    with start(model) as optimizer:
        model(ids).backward()
        optimizer.step()
        expected = model(ids).detach()
    with remote.attach(served, name, cluster):
        torch.testing.assert_close(served(ids), expected)


def test_the_block_changes_only_its_own_thread_and_time():
    def state():
        owners = nn.Embedding, nn.EmbeddingBag, init
        hooks = nn.modules.module._global_parameter_registration_hooks
        return [dict(vars(x)) for x in owners], dict(hooks)

    before, others = state(), []
    with pytest.raises(KeyError), building():
        with remote.building():
            others.append(Model())
        thread = threading.Thread(target=lambda: others.append(Model()))
        thread.start()
        thread.join()
        assert type(Model().items.weight) is not nn.Parameter
        raise KeyError
    assert state() == before
    assert [type(x.items.weight) for x in others] == [nn.Parameter] * 2


@with_framework
@pytest.mark.parametrize("is_tied", [False, True])
def test_a_model_of_transformers(start, is_tied):
    transformers = pytest.importorskip("transformers")
    config = transformers.LlamaConfig(
        vocab_size=ROWS,
        hidden_size=DIM,
        intermediate_size=8,
        num_hidden_layers=1,
        num_attention_heads=2,
        initializer_range=0.05,
        pad_token_id=1,
        tie_word_embeddings=is_tied,
    )
    factory = transformers.AutoModelForCausalLM
    plain = factory.from_config(config, dtype=torch.bfloat16)
    with building():
        model = factory.from_config(config, dtype=torch.bfloat16)
    ids = torch.tensor([[3, 4, 5]])
    with start(model, dense="allreduce") as optimizer:
        assert is_table(model.model.embed_tokens) != is_tied
        for path in "model.embed_tokens.weight", "lm_head.weight":
            ours, theirs = model.get_parameter(path), plain.get_parameter(path)
            assert_alike(ours, theirs)
            assert ours.dtype == theirs.dtype
            assert ours[1].any() == theirs[1].any()
        model(ids, labels=ids).loss.backward()
        optimizer.step()


@with_framework
@pytest.mark.parametrize("kind", ["EmbeddingBag", "Embedding"])
@pytest.mark.parametrize(
    ("device", "block"),
    [("cpu", building), ("meta", building), ("meta", torch.no_grad)],
)
def test_a_collection_of_torchrec(start, capsys, kind, device, block):
    torchrec = pytest.importorskip("torchrec")
    write = REPRODUCIBLE["trunc_normal_"]
    config = getattr(torchrec, f"{kind}Config")(
        ROWS, DIM, "videos", data_type=torchrec.DataType.FP16, init_fn=write
    )
    collection = getattr(torchrec, f"{kind}Collection")
    with block():
        model = collection([config], device=torch.device(device))
    with start(model):
        assert_alike(next(model.parameters()), write(torch.empty(ROWS, DIM)))
        next(model.parameters()).data.fill_(1)
        model.reset_parameters()
        assert_alike(next(model.parameters()), write(torch.empty(ROWS, DIM)))
    assert 'table_options={"storage": "f16"}' in capsys.readouterr().err
