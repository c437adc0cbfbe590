"""TorchRec's optimizers, and the wrappers of other distributed trainers."""

import copy
import warnings

import pytest

import paramo

torch = pytest.importorskip("torch")
with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    torchrec = pytest.importorskip("torchrec")
from support.replicas import in_threads  # noqa: E402
from torch import distributed, nn, optim  # noqa: E402
from torch.distributed.fsdp import fully_shard  # noqa: E402
from torch.distributed.optim import _apply_optimizer_in_backward  # noqa: E402
from torchrec.optim import clipping, keyed, warmup  # noqa: E402

from paramo.torch import DifferenceWarning, distribute, replicate  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore:.*(TorchScript|deprecated)")
PLACEMENTS = ["servers", "allreduce", "replicate"]
NET = nn.Sequential(nn.Embedding(12, 4), nn.Linear(4, 3), nn.Linear(3, 1))
for parameter in NET.parameters():
    parameter.data.normal_(generator=torch.Generator().manual_seed(0))


def keyed_by(kind, module, prefix=""):
    named = dict(module.named_parameters(prefix))
    return keyed.KeyedOptimizerWrapper(named, lambda x: kind(x, 0.05))


def clipped(inner):
    norm = clipping.GradientClipping.NORM
    return clipping.GradientClippingOptimizer(inner, norm, 0.5)


def warmed(inner):
    stages = [
        warmup.WarmupStage(warmup.WarmupPolicy.LINEAR, 2, 0.0),
        warmup.WarmupStage(warmup.WarmupPolicy.POLY, 9, 2.0),
    ]
    return warmup.WarmupOptimizer(inner, stages, lr=0.1)


def nested(model):
    """The clipping lists the table, whose own optimizer steps earlier."""
    _apply_optimizer_in_backward(optim.SGD, model[0].parameters(), {"lr": 0.1})
    return warmed(clipped(keyed_by(optim.Adam, model)))


def in_combined(model):
    dense = clipped(warmed(keyed_by(optim.Adam, model[1:])))
    return keyed.CombinedOptimizer([keyed_by(optim.Adagrad, model[0]), dense])


def around_combined(model):
    """The warm-up also sets the table's rate."""
    parts = keyed_by(optim.SGD, model[0]), keyed_by(optim.Adam, model[1:])
    return warmed(keyed.CombinedOptimizer([parts[0], clipped(parts[1])]))


def all_clipped(model):
    """The embedding stays dense, because the norm includes it."""
    return clipped(keyed_by(optim.SGD, model))


def with_bags(device):
    config = torchrec.EmbeddingBagConfig(8, 4, "t", feature_names=["f"])
    bags = torchrec.EmbeddingBagCollection([config], device=device)
    model = nn.Sequential(bags)
    return model, optim.SGD(model.parameters(), 0.1)


def start(placement, model, optimizer, cluster, name, **options):
    if placement == "replicate":
        return replicate(model, optimizer, cluster, name=name, **options)
    options["dense"] = placement
    return distribute(model, optimizer, cluster, name=name, **options)


def train(model, optimizer, steps, ranks=(0, 1)):
    for step in steps:
        ids = torch.cat([torch.arange(4) * (1 + step % 3) + x for x in ranks])
        optimizer.zero_grad()
        model(ids).square().mean().backward()
        optimizer.step()
    with torch.no_grad():
        return model(torch.arange(12))


def plain_result(make, steps):
    model = copy.deepcopy(NET)
    return train(model, make(model), range(steps))


def refused(pattern):
    return pytest.raises(paramo.InvalidArgument, match=f"(?s){pattern}")


@pytest.fixture
def model():
    return copy.deepcopy(NET)


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


@pytest.fixture
def process_group():
    store = distributed.HashStore()
    distributed.init_process_group("gloo", store=store, rank=0, world_size=1)
    yield
    distributed.destroy_process_group()


@pytest.mark.parametrize(
    "placement, make",
    [
        ("allreduce", nested),
        ("allreduce", in_combined),
        ("allreduce", around_combined),
        ("allreduce", all_clipped),
        ("replicate", around_combined),
    ],
)
def test_two_workers_equal_one_process(address, name, placement, make):
    def work(cluster, rank):
        model, options = copy.deepcopy(NET), {"workers": 2, "lease": 60}
        with start(
            placement, model, make(model), cluster, name, **options
        ) as optimizer:
            return train(model, optimizer, range(5), [rank])

    expected = plain_result(make, 5)
    torch.testing.assert_close(in_threads(address, 2, work), [expected] * 2)


@pytest.mark.parametrize(
    "placement, options",
    [
        ("allreduce", {"run": "one"}),
        ("allreduce", {"existing": "adapt"}),
        ("replicate", {"run": "one"}),
    ],
)
def test_a_restart_continues_the_warm_up(client, name, placement, options):
    for steps in (range(1), range(1, 4), range(4, 6)):
        model = copy.deepcopy(NET)
        given = around_combined(model)
        optimizer = start(placement, model, given, client, name, **options)
        found = train(model, optimizer, steps)
        optimizer.leave()
    torch.testing.assert_close(found, plain_result(around_combined, 6))


def test_a_checkpoint_has_the_warm_up(client, name, model):
    given = in_combined(model)
    with start("allreduce", model, given, client, name) as optimizer:
        train(model, optimizer, range(3))
        saved = copy.deepcopy((model.state_dict(), optimizer.state_dict()))
        train(model, optimizer, range(2))
        model.load_state_dict(saved[0])
        optimizer.load_state_dict(saved[1])
        found = train(model, optimizer, range(3, 5))
        with refused("own step"):
            given.step()
    torch.testing.assert_close(found, plain_result(in_combined, 5))


@pytest.mark.parametrize("wrap", [clipped, warmed])
def test_the_servers_name_the_placements_that_do(client, name, model, wrap):
    given = wrap(keyed_by(optim.SGD, model))
    with refused(f'{type(given).__name__}.*"external" or dense="allreduce"'):
        start("servers", model, given, client, name)


def test_a_clipped_table_is_refused(client, name, model):
    with refused("holds the weight of a table"):
        start("allreduce", model, all_clipped(model), client, name, tables="0")
    assert type(model[0]) is nn.Embedding
    model[0] = paramo.torch.Embedding(12, 4, cluster=client, name=name)
    with refused("holds the weight of a table"):
        start("allreduce", model, all_clipped(model), client, name)


@pytest.mark.parametrize("placement", ["servers", "allreduce", "external"])
def test_a_pipeline_for_sharded_tables_is_refused(client, name, placement):
    model, given = with_bags("cpu")
    ids = torch.tensor([1])
    batch = torchrec.KeyedJaggedTensor(["f"], ids, lengths=ids)
    pipelines = torchrec.distributed.train_pipeline
    with start(placement, model, given, client, name) as optimizer:
        pipeline = pipelines.TrainPipelineSparseDist(
            model, optimizer, ids.device
        )
        with refused("pipeline.*batches.*prefetch"):
            pipeline.progress(iter([batch] * 3))


def test_the_basic_pipeline_trains_as_in_release_0_4(client, name):
    class WithLoss(nn.Sequential):
        def forward(self, ids):
            return (super().forward(ids).sum(),) * 2

    model = WithLoss(nn.Embedding(1, 1, _weight=torch.zeros(1, 1)))
    given, ids = optim.SGD(model.parameters(), 1), torch.tensor([0])
    with start("servers", model, given, client, name) as optimizer:
        kind = torchrec.distributed.train_pipeline.TrainPipelineBase
        pipeline, batches = kind(model, optimizer, ids.device), iter([ids] * 9)
        assert [pipeline.progress(batches).item() for _ in "ab"] == [0, -1]


@pytest.mark.usefixtures("process_group")
@pytest.mark.filterwarnings("ignore::FutureWarning")
def test_distributed_model_parallel_is_refused(client, name):
    advice = 'DistributedModelParallel.*dense="external".*DDP or FSDP2'
    model, given = with_bags("meta")
    sharded = torchrec.distributed.DistributedModelParallel(model)
    for placement in PLACEMENTS:
        for module in (sharded, model):
            with refused(advice):
                start(placement, module, given, client, name)
    model, given = with_bags("meta")
    with start("servers", model, given, client, name), refused(advice):
        torchrec.distributed.DistributedModelParallel(model)


@pytest.mark.usefixtures("process_group")
@pytest.mark.parametrize("placement", PLACEMENTS)
def test_fully_shard_is_refused(client, name, model, placement):
    advice = 'fully_shard.*dense="external"'
    given = optim.SGD(model.parameters(), 0.1)
    with refused(advice), start(placement, model, given, client, name) as made:
        fully_shard(model[1], mesh=distributed.init_device_mesh("cpu", (1,)))
        train(model, made, range(1))
    given = optim.SGD(model.parameters(), 0.1)
    with refused(advice):
        start(placement, model, given, client, name)
    with refused(advice):
        paramo.torch.DistributedOptimizer(given, client)


@pytest.mark.parametrize("placement", PLACEMENTS)
def test_sync_batch_norm_warns_several_workers(client, name, placement):
    model = nn.Sequential(nn.Linear(2, 2), nn.SyncBatchNorm(2))
    given = optim.SGD(model.parameters(), 0.1)
    several = {"workers": 2, "timeout": 1}
    with pytest.raises(DifferenceWarning, match='own batch.*dense="external"'):
        start(placement, model, given, client, name, **several)
    start(placement, model, given, client, name).close()


@pytest.mark.usefixtures("process_group")
def test_sync_batch_norm_warns_of_two_communicators(client, name):
    model = nn.SyncBatchNorm(2)
    given = optim.SGD(model.parameters(), 0.1)
    with pytest.raises(DifferenceWarning, match='deadlock.*dense="external"'):
        start("replicate", model, given, client, name, max_workers=2)


def with_features(is_weighted):
    """One table has two features, and two tables share one."""
    pooling = torchrec.PoolingType
    other = pooling.SUM if is_weighted else pooling.MEAN
    configs = [
        torchrec.EmbeddingBagConfig(9, 4, "a", feature_names=["x", "y"]),
        torchrec.EmbeddingBagConfig(9, 8, "b", feature_names=["z"]),
        torchrec.EmbeddingBagConfig(
            9, 4, "c", feature_names=["y"], pooling=other
        ),
    ]
    return torchrec.EmbeddingBagCollection(configs, is_weighted)


@pytest.mark.parametrize("prefetches", [False, True])
@pytest.mark.parametrize("case", ["plain", "weights", "learned", "hook"])
def test_a_collection_matches_torchrec(client, name, case, prefetches):
    def run(bags, optimizer, batches):
        if case == "hook":
            bags.embedding_bags["b"].register_forward_hook(lambda *x: x[2] * 2)
        results = []
        for batch in batches:
            optimizer.zero_grad()
            pooled = bags(batch)
            pooled.values().sin().sum().backward()
            optimizer.step()
            results.append(pooled.to_dict())
        return results, dict(bags.state_dict())

    batches = []
    for size in (3, 3, 0, 2, 3):
        lengths = torch.randint(3, (4 * size,), dtype=torch.int32)
        lengths[-1:] = 1
        ids = torch.randint(9, (lengths.sum(),), dtype=torch.int32)
        weights = torch.rand(len(ids), requires_grad=case == "learned")
        names = ["unused", "z", "x", "y"]
        batches.append(torchrec.KeyedJaggedTensor(names, ids, weights, lengths))
    plain = with_features(case in ("weights", "learned"))
    bags = copy.deepcopy(plain)
    expected = run(plain, optim.SGD(plain.parameters(), 0.1), batches)
    given = optim.SGD(bags.parameters(), 0.1)
    with distribute(bags, given, client, name=name, tables=["*"]) as optimizer:
        data = optimizer.prefetch(batches) if prefetches else batches
        torch.testing.assert_close(run(bags, optimizer, data), expected)
        node = bags(batches[0]).values().grad_fn
        assert ("Cat" in node.name()) == (case in ("learned", "hook"))
        outside = torchrec.KeyedJaggedTensor(
            names, ids * 0 + 9, weights, lengths
        )
        with pytest.raises(IndexError, match="index 9 is out of range"):
            bags(outside)
