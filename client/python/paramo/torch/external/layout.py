"""Finds out which ranks share a batch, and which hold which parameters.

A *stage* is the ranks whose modules have the same parameters. Without
pipelining there is only one. A *worker* is the ranks that train one batch
together: one of each stage, or several under tensor parallelism.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from torch import distributed, nn

from paramo.torch import private
from paramo.torch.external.ranks import Group
from paramo.torch.messages import invalid
from paramo.torch.model.parts import Parts
from paramo.torch.tensor import sharded

MESH_HINT = 'pass the ranks that divide the data as mesh=, such as mesh["dp"]'


class Role(NamedTuple):
    """What one rank knows of itself.

    Attributes:
        names: of its module's parameters, buffers and tables.
        tables: the names under which the program has declared them.
        partner: the lowest rank with which it shares a tensor-parallel layer.
        worker: its index in `mesh=`, if the program has passed that.
    """

    names: frozenset[str]
    tables: frozenset[str]
    partner: int
    worker: int | None

    @staticmethod
    def of(model: nn.Module, mesh: Any, rank: int) -> Role:
        parts = Parts(model)
        return Role(
            frozenset([*parts.tensors, *parts.tables]),
            frozenset(rows.spec.declared for rows in parts.tables.values()),
            min(_partners(model), default=rank),
            None if mesh is None else _index_in(mesh, rank),
        )


class Layout:
    """All ranks derive the same one from the same roles.

    Attributes:
        stages, workers: the ranks of each. Stages with tables come first.
        stage, worker: those that this rank belongs to.
        index: of this rank's worker.
        sharers: the ranks of this stage and worker.
        holders: the ranks that have each table.
        readers: the rank of each worker that reads its data.
        leader: the first reader, which writes the model's records.
        pushing_stages: the number of stages that have tables.
        pushes: this rank sends its stage's table gradients for its worker.

    Raises:
        InvalidArgument: no rank has a table, or the stages do not fit together.
    """

    def __init__(self, roles: Sequence[Role], rank: int) -> None:
        self._roles = roles
        by_names: dict[frozenset[str], list[int]] = {}
        for other, role in enumerate(roles):
            by_names.setdefault(role.names, []).append(other)
        self.stages: list[Group] = sorted(
            map(tuple, by_names.values()), key=lambda x: not roles[x[0]].tables
        )
        self.pushing_stages = sum(bool(roles[x[0]].tables) for x in self.stages)
        if not self.pushing_stages:
            raise invalid(
                'the model has no table, so dense="external" has nothing to do',
                "name its large embeddings in tables=; an error then explains "
                'any that cannot be a table. Or pass dense="servers"',
            )
        indices = self._number_workers()
        self.workers: list[Group] = [
            tuple(x for x in range(len(roles)) if indices[x] == index)
            for index in range(max(indices) + 1)
        ]
        self.index = indices[rank]
        self.worker = self.workers[self.index]
        self.stage = next(x for x in self.stages if rank in x)
        first = set(self.stages[0])
        self.readers = [min(first.intersection(x)) for x in self.workers]
        self.leader = self.readers[0]
        self.sharers = tuple(x for x in self.worker if x in self.stage)
        self.pushes = bool(roles[rank].tables) and rank == self.sharers[0]
        tables = {table for role in roles for table in role.tables}
        self.holders: dict[str, Group] = {
            table: tuple(i for i, x in enumerate(roles) if table in x.tables)
            for table in tables
        }

    def groups(self) -> list[Group]:
        return [*self.stages, *self.workers, *self.holders.values()]

    def foreign_names(self) -> frozenset[str]:
        """Returns those of the model that only other stages have."""
        names = (self._roles[stage[0]].names for stage in self.stages)
        return frozenset().union(*names) - self._roles[self.stage[0]].names

    def _number_workers(self) -> list[int]:
        roles = self._roles
        indices = [0] * len(self._roles)
        seen = set()
        for stage in self.stages:
            count = 0
            for rank in stage:
                role = roles[rank]
                if role.worker is not None:
                    indices[rank] = role.worker
                elif role.partner < rank:
                    indices[rank] = indices[role.partner]
                else:
                    indices[rank] = count
                    count = count + 1
            seen.add(frozenset(indices[rank] for rank in stage))
        if len(seen) > 1:
            raise invalid(
                f"the ranks have {len(self.stages)} different modules, which "
                "are not the stages of equally many pipelines",
                f"build the same model on all ranks, or {MESH_HINT}",
            )
        return indices


def _partners(model: nn.Module) -> set[int]:
    """FSDP's ranks divide the data, and those of other dimensions share it."""
    divide = {
        rank
        for module in model.modules()
        for mesh in map(private.fsdp_mesh, private.fsdp_groups(module))
        for rank in mesh.mesh.flatten().tolist()
    }
    parameters: list[Any] = list(model.parameters())
    meshes = {x.device_mesh for x in parameters if sharded.is_sharded(x)}
    groups = [
        set(distributed.get_process_group_ranks(mesh.get_group(dimension)))
        for mesh in meshes
        for dimension in range(mesh.ndim)
    ]
    return {rank for group in groups if group - divide for rank in group}


def _index_in(mesh: Any, rank: int) -> int:
    if isinstance(mesh, distributed.ProcessGroup):
        ranks = distributed.get_process_group_ranks(mesh)
    elif isinstance(mesh, distributed.device_mesh.DeviceMesh):
        ranks = mesh.mesh.flatten().tolist()
    else:
        raise invalid(f"mesh is a {type(mesh).__name__}", MESH_HINT)
    if rank not in ranks:
        raise invalid(f"rank {rank} is not in mesh=", MESH_HINT)
    return int(ranks.index(rank))
