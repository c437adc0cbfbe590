"""Weight decay, initial sums and partial row-wise Adam on the servers."""

import copy
from functools import partial

import pytest
from support.jobs import run_workers

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
nn, optim = torch.nn, torch.optim
assert_close = torch.testing.assert_close

# Importing TorchRec gives warnings of its own.
with_torchrec = pytest.mark.filterwarnings("ignore")

START = torch.linspace(-1, 1, 6 * 12).reshape(6, 12)
# The ids of each step. Row 4 is first used late, and row 5 never.
STEPS = [[0, 1, 1], [1, 2], [0, 3, 3], [1, 4], [0, 2, 4], [3, 1]]


def rowwise_adagrad(parameters, **options):
    kind = pytest.importorskip("torchrec.optim").RowWiseAdagrad
    return kind(parameters, **options)


def make_model():
    rows = nn.Embedding.from_pretrained(START.clone(), freeze=False)
    return nn.ModuleDict({"rows": rows})


class SeparateRows(nn.ParameterList):
    """PyTorch's optimizers leave the rows that a step does not use alone."""

    def __init__(self):
        super().__init__(START.clone().split(1))

    def rows(self, ids):
        return torch.cat([self[i] for i in ids])


def loss_of(model, ids):
    return (model.rows(torch.tensor(ids)) - 2).square().sum() / 20


def train(model, optimizer, steps):
    for ids in steps:
        optimizer.zero_grad()
        loss_of(model, ids).backward()
        optimizer.step()
    with torch.no_grad():
        return model.rows(torch.arange(len(START)))


def in_pytorch(make, steps=STEPS):
    model = SeparateRows()
    return train(model, make(model.parameters()), steps)


@pytest.fixture
def start(cluster, name):
    def start(make, cluster=cluster, name=name, existing="resume", **options):
        model = make_model()
        return model, remote.distribute(
            model,
            make(model.parameters()),
            cluster,
            name=name,
            tables="rows",
            existing=existing,
            **options,
        )

    return start


def table_of(model):
    return model.rows.weight.source.rows.table


def count_pulls(cluster, model, optimizer, steps):
    """Returns the pulls that `step` makes, apart from those of the lookups."""
    count = 0
    for ids in steps:
        optimizer.zero_grad()
        loss_of(model, ids).backward()
        before = cluster.stats["pull_sections"]
        optimizer.step()
        count += cluster.stats["pull_sections"] - before
    return count


@pytest.mark.parametrize(
    "kind",
    [
        optim.SGD,
        partial(optim.SGD, maximize=True),
        partial(optim.SGD, momentum=0.9),
        partial(optim.SGD, momentum=0.9, nesterov=True),
        optim.Adagrad,
        optim.RMSprop,
        optim.Adam,
        pytest.param(rowwise_adagrad, marks=with_torchrec),
    ],
)
def test_weight_decay_equals_pytorchs_and_pulls_no_row(cluster, start, kind):
    make = partial(kind, lr=0.05, weight_decay=0.3)
    model, optimizer = start(make)
    with optimizer:
        train(model, optimizer, STEPS[:1])  # it reads the model's records
        assert count_pulls(cluster, model, optimizer, STEPS[1:]) == 0
        assert_close(train(model, optimizer, []), in_pytorch(make))


def test_a_round_decays_each_row_once(address, start):
    make = partial(optim.Adagrad, lr=0.1, weight_decay=0.3)
    shares = STEPS, STEPS[::-1]

    def work(cluster, rank):
        model, optimizer = start(make, cluster, sync=paramo.BSP(), workers=2)
        with optimizer:
            trained = train(model, optimizer, shares[rank])
        return trained

    model = SeparateRows()
    optimizer = make(model.parameters())
    for both in zip(*shares, strict=True):
        optimizer.zero_grad()
        (sum(loss_of(model, ids) for ids in both) / 2).backward()
        optimizer.step()
    for trained in run_workers(address, 2, work):
        assert_close(trained, train(model, optimizer, []))


@pytest.mark.parametrize("decays", [(0, 0.3), (0.3, 0), (0.3, 0.1)])
def test_a_resumed_table_follows_another_decay(start, decays):
    plain, parts = SeparateRows(), (STEPS[:3], STEPS[3:])
    reference = optim.Adagrad(plain.parameters(), lr=0.1)
    for decay, steps in zip(decays, parts, strict=True):
        reference.param_groups[0]["weight_decay"] = decay
        model, optimizer = start(
            partial(optim.Adagrad, lr=0.1, weight_decay=decay)
        )
        with optimizer:
            trained = train(model, optimizer, steps)
            stored = table_of(model).rule_params.get("weight_decay", 0)
        assert_close(trained, train(plain, reference, steps))
        assert stored == decays[0]


def test_changing_the_decay_of_several_workers_warns(address, start):
    def work(cluster, rank):
        make = partial(optim.SGD, lr=0.1, weight_decay=0.3)
        model, optimizer = start(make, cluster, sync=paramo.BSP(), workers=2)
        with optimizer:
            optimizer.param_groups[0]["weight_decay"] = 0
            train(model, optimizer, STEPS[:1])

    with pytest.warns(remote.DifferenceWarning, match="share of the differ"):
        run_workers(address, 2, work)


def test_a_decay_beyond_the_limit_of_the_servers_is_refused(start):
    with pytest.raises(paramo.InvalidArgument, match="weight_decay"):
        start(partial(optim.SGD, lr=1e-7, weight_decay=2e6))


def test_a_new_run_gives_a_table_its_decay(cluster, start):
    plain = SeparateRows()
    reference = optim.Adagrad(plain.parameters(), lr=0.1)
    for decay in 0.3, 0.1, 0:
        reference.param_groups[0]["weight_decay"] = decay
        make = partial(optim.Adagrad, lr=0.1, weight_decay=decay)
        model, optimizer = start(make, run=str(decay))
        with optimizer:
            trained = train(model, optimizer, STEPS)
            assert table_of(model).rule_params.get("weight_decay", 0) == decay
        assert_close(trained, train(plain, reference, STEPS))


@pytest.mark.parametrize(
    "option", ["weight_decay", "initial_accumulator_value"]
)
@pytest.mark.parametrize("values", [(0, 0.5), (0.5, 0)])
def test_a_table_opens_only_with_its_own_options(cluster, name, option, values):
    stored, asked = (paramo.Adagrad(**{option: x}) for x in values)
    assert cluster.table(name, 1, rule=stored).rule_params == stored.params()
    with pytest.raises(paramo.SchemaMismatch, match=option):
        cluster.table(name, 1, rule=asked)


ADAGRADS = [optim.Adagrad, pytest.param(rowwise_adagrad, marks=with_torchrec)]


@pytest.mark.parametrize("kind", ADAGRADS)
def test_initial_sums_pass_between_pytorch_and_tables(start, name, kind):
    make = partial(kind, lr=0.1, initial_accumulator_value=0.1)
    local = make_model()
    reference = make(local.parameters())
    # Rows that expire are stored only once a step has used them.
    options = {"*": {"init": paramo.Zeros(), "expire_after": 3600}}
    with torch.no_grad():
        local.rows.weight.zero_()
    model, optimizer = start(make, table_options=options)
    with optimizer:
        model.load_state_dict(local.state_dict())
        table_of(model).delete(range(len(START)))
        train(model, optimizer, STEPS[:3])
        train(local, reference, STEPS[:3])
        saved = optimizer.state_dict()["state"][0]["sum"]
        assert_close(saved, reference.state_dict()["state"][0]["sum"])
        optimizer.load_state_dict(copy.deepcopy(reference.state_dict()))
        stored = [k for x in table_of(model).scan() for k in x.keys.tolist()]
        assert sorted(stored) == [0, 1, 2, 3]
        trained = train(model, optimizer, STEPS[3:])
    assert_close(trained, train(local, reference, STEPS[3:]))


def test_dense_layers_start_from_the_initial_sum(cluster, name):
    def make(model):
        # PyTorch ignores the value of a group.
        group = {"params": model.parameters(), "initial_accumulator_value": 9}
        return optim.Adagrad([group], lr=0.1, initial_accumulator_value=0.5)

    local = make_model()
    reference = make(local)
    for steps in STEPS[:3], STEPS[3:]:
        model = make_model()
        with remote.distribute(
            model, make(model), cluster, name=name, tables=[], existing="resume"
        ) as optimizer:
            trained = train(model, optimizer, steps)
            saved = optimizer.state_dict()["state"][0]["sum"]
        assert_close(trained, train(local, reference, steps))
        assert_close(saved, reference.state_dict()["state"][0]["sum"])


@pytest.mark.parametrize("kind", [paramo.Adagrad, paramo.RowwiseAdagrad])
def test_every_new_row_starts_from_the_initial_sum(
    cluster, name, tmp_path, kind
):
    rule = kind(lr=1, initial_accumulator_value=9)
    table = cluster.table(name, 1, rule=rule, admit_after=2)
    for keys in [1, 2, 3], [1, 2]:
        table.push(keys, [[4.0]] * len(keys))
    table.delete([2])
    cluster.snapshot("a", tmp_path, tables=name)
    cluster.restore("a", tmp_path, overwrite=True, jobs=False)
    table = cluster.table(name)
    for keys in [2, 3], [2]:
        table.push(keys, [[4.0]] * len(keys))
    # Each row has had one update: 4 / sqrt(9 + 16).
    rows = table.read([1, 2, 3])
    assert rows.values.ravel().tolist() == pytest.approx([-0.8] * 3)
    assert rows.state["square_sum"].ravel().tolist() == [25] * 3


@with_torchrec
def test_rowwise_adagrad_decays_as_fbgemm_does(start):
    ops = pytest.importorskip(
        "fbgemm_gpu.split_table_batched_embeddings_ops_training"
    )
    fused = ops.SplitTableBatchedEmbeddingBagsCodegen(
        [(*START.shape, ops.EmbeddingLocation.HOST, ops.ComputeDevice.CPU)],
        # The CPU kernel for a table with only one feature ignores the decay.
        feature_table_map=[0, 0],
        optimizer=ops.OptimType.EXACT_ROWWISE_ADAGRAD,
        learning_rate=0.1,
        eps=1e-10,
        weight_decay=0.3,
        weight_decay_mode=ops.WeightDecayMode.L2,
    )
    fused.split_embedding_weights()[0].copy_(START)
    for ids in STEPS:
        offsets = torch.arange(2 * len(ids) + 1).clamp(max=len(ids))
        found = fused(torch.tensor(ids), offsets)[:, : START.shape[1]]
        ((found - 2).square().sum() / 20).backward()
    model, optimizer = start(partial(rowwise_adagrad, lr=0.1, weight_decay=0.3))
    with optimizer:
        trained = train(model, optimizer, STEPS)
    assert_close(trained, fused.split_embedding_weights()[0])


class RowMeanAdamW(optim.AdamW):
    """FBGEMM runs partial row-wise Adam only on a GPU.

    A mean square is linear in the squares, so the rule is AdamW with each
    element's square replaced by the mean of its row's.
    """

    def step(self):
        (group,) = self.param_groups
        beta2 = group["betas"][1]
        for row in (x for x in group["params"] if x.grad is not None):
            state, squares = self.state[row], row.grad.square()
            for key in "exp_avg", "exp_avg_sq":
                state.setdefault(key, torch.zeros_like(row))
            state.setdefault("step", torch.tensor(0.0))
            excess = squares - squares.mean()
            state["exp_avg_sq"] -= excess * (1 - beta2) / beta2
        super().step()


@with_torchrec
@pytest.mark.parametrize("in_backward", [False, True])
def test_partial_rowwise_adam_of_torchrec(cluster, name, in_backward):
    kind = pytest.importorskip("torchrec.optim").PartialRowWiseAdam
    from torchrec.optim.apply_optimizer_in_backward import (
        apply_optimizer_in_backward,
    )

    shared = {"lr": 0.1, "eps": 0.01, "weight_decay": 0.3}
    options = {"beta1": 0.8, "beta2": 0.9, **shared}

    def start(suffix):
        model = make_model()
        if in_backward:
            apply_optimizer_in_backward(kind, model.parameters(), options)
            model["top"] = nn.Linear(1, 1)
            plain = optim.SGD(model.top.parameters(), lr=1)
        else:
            plain = kind(model.parameters(), **options)
        return model, remote.distribute(
            model, plain, cluster, name=name + suffix, tables="rows"
        )

    model, optimizer = start("")
    with optimizer:
        train(model, optimizer, STEPS[:3])
        saved = copy.deepcopy((model.state_dict(), optimizer.state_dict()))
        assert table_of(model).slots == {"mean": 12, "mean_square": 1}
    model, optimizer = start("-loaded")
    with optimizer:
        model.load_state_dict(saved[0])
        optimizer.load_state_dict(saved[1])
        trained = train(model, optimizer, STEPS[3:])
    expected = in_pytorch(partial(RowMeanAdamW, betas=(0.8, 0.9), **shared))
    assert_close(trained, expected)


@with_torchrec
@pytest.mark.parametrize(
    "options, message",
    [({}, "holds a dense parameter"), ({"max_gradient": 1}, "max_gradient=")],
)
def test_partial_rowwise_adam_refuses_what_it_cannot_do(
    cluster, name, options, message
):
    kind = pytest.importorskip("torchrec.optim").PartialRowWiseAdam
    model = nn.Linear(2, 2)
    with pytest.raises(paramo.InvalidArgument, match=message):
        plain = kind(model.parameters(), **options)
        remote.distribute(model, plain, cluster, name=name)


@with_torchrec
@pytest.mark.parametrize("in_backward", [False, True])
@pytest.mark.parametrize(
    "kind, options, make",
    [
        ("SGD", {"weight_decay": 0.0}, partial(optim.SGD, lr=0.01)),
        (
            "Adagrad",
            {
                "learning_rate": 0.1,
                "gradient_clipping": False,
                "max_gradient": 1,
            },
            partial(optim.Adagrad, lr=0.1, eps=1e-8),
        ),
        (
            "Adam",
            {"beta1": 0.5},
            partial(optim.Adam, lr=0.01, betas=(0.5, 0.999)),
        ),
        (
            "Adam",
            {"lr": 0.1, "betas": (0.5, 0.9), "weight_decay": 0.3},
            partial(optim.AdamW, lr=0.1, betas=(0.5, 0.9), weight_decay=0.3),
        ),
    ],
)
def test_the_placeholders_of_torchrec_have_fbgemms_rules(
    cluster, name, kind, options, make, in_backward
):
    kind = getattr(pytest.importorskip("torchrec.optim"), kind)
    from torch.distributed.optim import _apply_optimizer_in_backward

    model = make_model()
    if in_backward:
        _apply_optimizer_in_backward(kind, model.parameters(), options)
        model["top"] = nn.Linear(1, 1)
        plain = optim.SGD(model.top.parameters(), lr=1)
    else:
        plain = kind(model.parameters(), **options)
    with remote.distribute(
        model, plain, cluster, name=name, tables="rows"
    ) as optimizer:
        assert_close(train(model, optimizer, STEPS), in_pytorch(make))


@with_torchrec
@pytest.mark.parametrize(
    "kind, options, message",
    [
        ("LAMB", {}, "no rule for TorchRec's LAMB"),
        ("Adagrad", {"gradient_clipping": True}, "no gradient_clipping="),
    ],
)
def test_a_placeholder_without_a_rule_is_refused(start, kind, options, message):
    kind = getattr(pytest.importorskip("torchrec.optim"), kind)
    with pytest.raises(paramo.InvalidArgument, match=message):
        start(partial(kind, **options))


class ForeignOptimizer:
    """Like fastai's, it has parameter groups but is not one of PyTorch."""

    def __init__(self, parameters):
        self.param_groups = [{"params": list(parameters), "lr": 0.1}]
        self.state = {}


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_an_optimizer_of_another_library_is_refused(start, dense):
    with pytest.raises(paramo.InvalidArgument, match="one of torch.optim"):
        start(ForeignOptimizer, dense=dense)
