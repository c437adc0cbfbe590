"""Averages the gradients of tables among the ranks of torch.distributed."""

import weakref
from collections.abc import Sequence

from paramo.cluster import Cluster
from paramo.torch import private
from paramo.torch.registry import registry
from paramo.torch.table import gradient, twins
from paramo.torch.table.rows import Rows, all_rows
from paramo.torch.team import team_of, uses_ddp

_unaveraged: weakref.WeakSet[Cluster] = weakref.WeakSet()


def after_backward(tables: Sequence[Rows]) -> None:
    """Averages as DDP does, so that all ranks clip and skip steps alike."""
    cluster = tables[0].cluster
    if uses_ddp(cluster):
        driven = [x.tables for x in registry(cluster).pipelines]
        if [rows for rows in tables if rows.owner() not in driven]:
            _unaveraged.add(cluster)
            private.after_backward(lambda: _average(cluster))


def _average(cluster: Cluster) -> None:
    if cluster not in _unaveraged:
        return
    _unaveraged.remove(cluster)
    own = (rows for rows in all_rows() if rows.cluster is cluster)
    tables = twins.gradients_by_name(own)
    ranks = team_of(cluster).gather(gradient.by_name(tables))
    gradient.set_means(tables, ranks, [1] * len(ranks))
