"""Averages the gradients of tables among the ranks of torch.distributed."""

import weakref

from torch.autograd import Variable

from paramo.cluster import Cluster
from paramo.torch import peers
from paramo.torch.registry import registry
from paramo.torch.table.rows import Rows, all_rows

_unaveraged: weakref.WeakSet[Cluster] = weakref.WeakSet()


def after_backward(rows: Rows) -> None:
    """Averages as DDP does, so that all ranks clip and skip steps alike."""
    if (
        peers.uses_ddp(rows.cluster)
        and rows.owner() not in registry(rows.cluster).open_optimizers()
    ):
        _unaveraged.add(rows.cluster)
        Variable._execution_engine.queue_callback(
            lambda: _average(rows.cluster)
        )


def _average(cluster: Cluster) -> None:
    if cluster not in _unaveraged:
        return
    _unaveraged.remove(cluster)
    tables = {
        rows.name: rows.gradient
        for rows in all_rows()
        if rows.cluster is cluster
    }
    ranks = peers.gather(cluster, {name: x.get() for name, x in tables.items()})
    for name, gradient in tables.items():
        gradient.set_mean([rank.get(name) for rank in ranks], [1] * len(ranks))
