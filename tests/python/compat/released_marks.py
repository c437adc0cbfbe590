"""The data directories in RELEASE-marks.tar.xz, with two marked tables.

The first upload of the model "uploaded" and a load of the model "loaded" were
interrupted. Committed archives depend on everything defined here.
"""

import contextlib

import pytest
import torch
from archives import remove_scratch_files
from released_limits import cluster_in
from torch import nn

import paramo
import paramo.torch

IDS = torch.arange(8)


def build(value):
    weight = torch.full((len(IDS), 1), float(value))
    return nn.Sequential(nn.Embedding.from_pretrained(weight, freeze=False))


def start(model, cluster, name):
    plain = torch.optim.SGD(model.parameters(), 1.0)
    options = {"name": name, "existing": "resume"}
    return paramo.torch.distribute(model, plain, cluster, **options)


def add_one(model, optimizer):
    optimizer.zero_grad()
    model(IDS).sum().neg().backward()
    optimizer.step()


def count_marks(cluster):
    names = (table["name"] for table in cluster.tables())
    return sum(name.endswith(".unfinished-write") for name in names)


@contextlib.contextmanager
def _interrupted(cluster):
    edit = cluster._edit

    def edit_and_stop(parts, deadline):
        result = edit(parts, deadline)
        if any(x[0].info["name"].endswith(".rows.0") for x in parts):
            raise KeyboardInterrupt
        return result

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cluster, "_edit", edit_and_stop)
        with pytest.raises(KeyboardInterrupt):
            yield


def write(directory):
    with cluster_in(directory) as nodes:
        nodes.start()
        with paramo.connect(nodes.address) as cluster, _interrupted(cluster):
            start(build(1), cluster, "uploaded")
        with paramo.connect(nodes.address) as cluster:
            with start(model := build(1), cluster, "loaded") as optimizer:
                add_one(model, optimizer)
                with _interrupted(cluster):
                    model.load_state_dict(build(3).state_dict())
            assert count_marks(cluster) == 2
        nodes.stop()
    remove_scratch_files(directory)
