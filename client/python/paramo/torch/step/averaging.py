"""Averages the gradients of tables among the ranks of torch.distributed."""

import weakref
from collections.abc import Sequence

from torch.autograd import Variable

from paramo.cluster import Cluster
from paramo.torch import peers
from paramo.torch.registry import registry
from paramo.torch.table.rows import Rows, all_rows
from paramo.torch.tensor import gradient

_unaveraged: weakref.WeakSet[Cluster] = weakref.WeakSet()


def after_backward(tables: Sequence[Rows]) -> None:
    """Averages as DDP does, so that all ranks clip and skip steps alike."""
    cluster = tables[0].cluster
    if peers.uses_ddp(cluster) and any(
        x.owner() not in registry(cluster).open_optimizers() for x in tables
    ):
        _unaveraged.add(cluster)
        Variable._execution_engine.queue_callback(lambda: _average(cluster))


def _average(cluster: Cluster) -> None:
    if cluster not in _unaveraged:
        return
    _unaveraged.remove(cluster)
    tables = {
        rows.name: rows.gradient
        for rows in all_rows()
        if rows.cluster is cluster
    }
    ranks = peers.gather(cluster, gradient.by_name(tables))
    gradient.set_means(tables, ranks, [1] * len(ranks))
