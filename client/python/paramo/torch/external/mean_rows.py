"""The workers' mean gradient of tables, without an exchange of all rows.

The ranks gather their keys, and then sum only the rows that several have used.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from paramo.torch.external.ranks import Group
from paramo.torch.external.team import RankTeam
from paramo.torch.messages import invalid
from paramo.torch.step import clipping
from paramo.torch.table.gradients import gradient
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import foreach, transfer


class _Overlap(NamedTuple):
    """How this rank's rows of one table overlap those of the other ranks.

    Attributes:
        users: [own rows], the number of ranks that push each row.
        places: for each own row with several users, its index among such rows.
        shared: the number of rows with several users, on all ranks together.
    """

    users: Tensor
    places: Tensor
    shared: int


class MeanRows:
    """All ranks of `group`, which holds `tables`, make the same calls.

    Args:
        is_exact: False takes all rows for unshared, and gathers no keys.
    """

    def __init__(
        self,
        team: RankTeam,
        group: Group,
        tables: Sequence[Rows],
        is_exact: bool = True,
    ) -> None:
        self._team = team
        self._group = group
        self._pushes = team.layout.pushes
        found = gradient.get_all([x.gradient for x in tables])
        pairs = [x or _no_rows(y) for x, y in zip(found, tables, strict=True)]
        self._values = [x[1] for x in pairs]
        self._overlaps: list[_Overlap] = []
        if is_exact and len(group) > len(team.layout.sharers):
            names = [x.spec.declared for x in tables]
            self._overlaps = self._find_overlaps(names, [x[0] for x in pairs])

    def norms(self, order: float) -> list[float]:
        """Returns the norm of each table's mean gradient."""
        unshared = self._values
        shared = [0.0] * len(unshared)
        if self._overlaps:
            hosts = self._download()
            shared = foreach.read_norms(self._sum_shared(hosts), order)
            pairs = zip(hosts, self._overlaps, strict=True)
            unshared = [rows[x.users == 1] for rows, x in pairs]
        shape = len(shared), len(self._group)
        parts = torch.zeros(shape, dtype=torch.float64, device="cpu")
        if self._pushes:
            own = parts.new_tensor(foreach.read_norms(unshared, order))
            parts[:, self._group.index(self._team.ranks.rank)] = own
        ranks = self._team.ranks.sum(parts, self._group).tolist()
        return [
            clipping.combine([x, *others], order) / self._team.size
            for x, others in zip(shared, ranks, strict=True)
        ]

    @contextlib.contextmanager
    def in_place(self) -> Iterator[None]:
        """Gives this rank's rows their mean values during the block. Afterwards
        the mean of the workers' pushes is what the block has left in them."""
        workers = self._team.size
        hosts = self._download()
        means = []
        factors = []
        for rows, sums, x in zip(
            hosts, self._sum_shared(hosts), self._overlaps, strict=True
        ):
            means.append(rows / workers)
            means[-1][x.users > 1] = sums[x.places] / workers
            factors.append(workers / x.users[:, None])
        placed = transfer.upload_like(means + factors, self._values * 2)
        for values, mean in zip(self._values, placed, strict=False):
            values.copy_(mean)
        yield
        factors = placed[len(means) :]
        for values, factor in zip(self._values, factors, strict=True):
            values.mul_(factor)

    def _find_overlaps(
        self, names: list[str], keys: list[Tensor]
    ) -> list[_Overlap]:
        own = [x.numpy() for x in keys] if self._pushes else None
        ranks = self._team.ranks.gather((names, own), self._group)
        if any(others != names for others, _ in ranks):
            raise invalid(
                "the ranks clip the gradients of different tables",
                "pass the same parameters to clip_grad_norm_ on all ranks",
            )
        pushed = zip(*(x for _, x in ranks if x), strict=True)
        return [
            _find_overlap(x, torch.from_numpy(np.concatenate(parts)))
            for x, parts in zip(keys, pushed, strict=True)
        ]

    def _download(self) -> list[Tensor]:
        hosts = transfer.download_all([x.detach() for x in self._values])
        return [x.float() for x in hosts]

    def _sum_shared(self, hosts: list[Tensor]) -> list[Tensor]:
        """Returns each table's sums of the rows with several users."""
        parts = []
        for rows, x in zip(hosts, self._overlaps, strict=True):
            parts.append(rows.new_zeros(x.shared, rows.shape[1]))
            if self._pushes:
                parts[-1][x.places] = rows[x.users > 1]
        flat = torch.cat([x.flatten() for x in parts])
        if len(flat):
            flat = self._team.ranks.sum(flat, self._group)
        sums = flat.split([x.numel() for x in parts])
        return [x.view_as(y) for x, y in zip(sums, parts, strict=True)]


def _no_rows(table: Rows) -> tuple[Tensor, Tensor]:
    keys = torch.empty(0, dtype=torch.int64, device="cpu")
    return keys, torch.empty(0, table.dim, device=table.gradient.handle.device)


def _find_overlap(own: Tensor, pushed: Tensor) -> _Overlap:
    """Takes this rank's keys, and the joined keys of all ranks that push."""
    keys, counts = pushed.unique(return_counts=True)
    is_shared = counts > 1
    shared = keys[is_shared]
    is_own_shared = torch.isin(own, shared)
    places = torch.searchsorted(shared, own[is_own_shared])
    users = torch.ones_like(own)
    users[is_own_shared] = counts[is_shared][places]
    return _Overlap(users, places, len(shared))
