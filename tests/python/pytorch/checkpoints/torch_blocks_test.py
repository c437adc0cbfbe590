"""Dense tensors whose blocks follow their size and the cluster's shards."""

import concurrent.futures
import copy
import functools

import numpy as np
import pytest
import torch
from support.local_cluster import PatientCluster
from torch import nn

import paramo
import paramo.torch
from paramo.torch.data import masks
from paramo.torch.data.ledger import Cover

IDS = torch.arange(6)
VALUES = {"w": np.arange(5000, dtype="f"), "b": np.ones(3, "f")}


@pytest.fixture(scope="module")
def one_shard():
    with (
        PatientCluster(servers=1, shards=1) as local,
        paramo.connect(local.address) as cluster,
    ):
        yield cluster


def build(seed=0, **options):
    """The weight of 5,000 values gets blocks of 256 on one shard, else 128."""
    torch.manual_seed(seed)
    model = nn.Sequential(nn.Embedding(len(IDS), 50), nn.Linear(50, 100))
    return model, torch.optim.Adam(model.parameters(), eps=1e-3, **options)


def start(cluster, name, seed=0, betas=(0.9, 0.999), block=None, **options):
    model, plain = build(seed, betas=betas)
    options |= {"name": name, "tables": ["0"], "existing": "resume"}
    return model, paramo.torch.distribute(
        model, plain, cluster, block=block, **options
    )


def train(model, optimizer):
    for ids in getattr(optimizer, "prefetch", iter)([IDS, IDS]):
        optimizer.zero_grad()
        model(ids).square().sum().backward()
        optimizer.step()
    return copy.deepcopy(dict(model.state_dict()))


def width(cluster, name):
    (dim,) = (
        x["dim"]
        for x in cluster.tables()
        if x["name"].startswith(f"{name}.") and np.prod(x["shape"]) == 5000
    )
    return dim


def test_racing_creators_adopt_old_tensors_and_derive_new_ones(cluster, name):
    cluster.dense(name, {"b": VALUES["b"]}, block=2)
    create = functools.partial(cluster.dense, name)
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        for dense in pool.map(create, [VALUES] * 4):
            np.testing.assert_equal(dense.pull(), VALUES)
    assert [cluster.table(f"{name}.{x}").dim for x in "wb"] == [128, 2]
    with pytest.raises(paramo.SchemaMismatch, match="rule"):
        create(VALUES, rule=paramo.Adam())
    with pytest.raises(paramo.SchemaMismatch, match="dim"):
        create(VALUES, block=4096)


@pytest.mark.parametrize("block", [0, 65537, True, 1.5, "even"])
def test_a_bad_block_is_refused(cluster, name, block):
    with pytest.raises(paramo.InvalidArgument, match="block is"):
        cluster.dense(name, VALUES, block=block)


@pytest.mark.parametrize("compress", ["topk:0.001", "sign"])
def test_compression_loses_nothing(cluster, name, compress):
    dense = cluster.dense(
        name, VALUES, rule=paramo.SGD(lr=1), compress=compress, block=128
    )
    dense.push(VALUES)
    np.testing.assert_allclose(dense.pull()["w"], dense.residuals()["w"])


def test_compression_gives_only_new_tensors_wide_blocks(cluster, name):
    cluster.dense(name, {"old": VALUES["w"]})
    values = dict.fromkeys(["old", "new"], VALUES["w"])
    cluster.dense(name, values, compress="sign")
    assert [cluster.table(f"{name}.{x}").dim for x in values] == [128, 4096]


@pytest.mark.parametrize("block, dim", [(None, 128), (4096, 4096)])
def test_a_model_continues_with_its_own_blocks(cluster, name, block, dim):
    oracle = build()
    for own in block, None:
        model, optimizer = start(cluster, name, block=own)
        with optimizer:
            torch.testing.assert_close(train(model, optimizer), train(*oracle))
        assert width(cluster, name) == dim


def test_a_model_continues_with_other_shards(
    cluster, one_shard, name, tmp_path
):
    oracle = build()
    model, optimizer = start(one_shard, name, sync=paramo.BSP())
    with optimizer:
        torch.testing.assert_close(
            weights := train(*oracle), train(model, optimizer)
        )
        moments = copy.deepcopy(optimizer.state_dict())
    one_shard.snapshot("saved", tmp_path)
    expected = train(*oracle)

    cluster.restore("saved", tmp_path)
    with pytest.raises(paramo.SchemaMismatch, match='pass block="auto"'):
        start(cluster, name, block=4096)
    model, optimizer = start(cluster, name, seed=1)
    with optimizer:
        torch.testing.assert_close(train(model, optimizer), expected)
    assert width(cluster, name) == 256

    model, optimizer = start(cluster, f"{name}-loaded", seed=1)
    with optimizer:
        model.load_state_dict(weights)
        optimizer.load_state_dict(moments)
        torch.testing.assert_close(train(model, optimizer), expected)
    assert width(cluster, f"{name}-loaded") == 128


def test_replaced_tensors_keep_their_moments_and_are_served(
    cluster, name, tmp_path
):
    """Other betas replace the tensors, which then get derived blocks."""
    oracle, plain = build()
    for block, beta, dim in (4096, 0.9, 4096), (None, 0.5, 128):
        betas = plain.param_groups[0]["betas"] = (beta, 0.9)
        model, optimizer = start(cluster, name, 0, betas, block, run=str(dim))
        with optimizer:
            expected = train(oracle, plain)
            torch.testing.assert_close(train(model, optimizer), expected)
            version = optimizer.publish(store=tmp_path).result()
        assert width(cluster, name) == dim
    for source in {"version": version, "store": tmp_path}, {"cluster": cluster}:
        with paramo.torch.attach(served := build(1)[0], name, **source):
            torch.testing.assert_close(served(IDS), oracle(IDS))


@pytest.mark.parametrize("blocks", [(4096, "auto"), ("auto", 4096)])
def test_a_cover_masks_the_same_weights_under_other_blocks(
    cluster, name, blocks
):
    """A checkpoint can carry the covers of a torn step to other tensors."""
    layout, found = None, []
    for block in blocks:
        model, optimizer = start(cluster, f"{name}-{len(found)}", block=block)
        with optimizer:
            pipeline = optimizer._paramo_run.pipeline
            layout = layout or {
                "shards": 2,
                "tables": dict.fromkeys(masks.table_ids(pipeline, 0), 1),
                "blocks": masks.tensor_blocks(pipeline, 0),
            }
            model[1].weight.grad = torch.ones(100, 50)
            cover = Cover(1, "", 0, [0], layout)
            masks.apply(masks.mask_of([cover]), pipeline, 0)
            found.append(model[1].weight.grad)
    torch.testing.assert_close(*found)
