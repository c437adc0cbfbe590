"""Stores whole dense layers with the model, for versions and later runs."""

from __future__ import annotations

import functools

import torch
from torch import Tensor, nn

from paramo.errors import FailedPrecondition
from paramo.torch.external.team import RankTeam
from paramo.torch.messages import invalid
from paramo.torch.model import values
from paramo.torch.model.bound import BoundModel
from paramo.torch.run.save_facts import Outcome, Peers
from paramo.torch.run.save_plan import NO_LAYERS
from paramo.torch.tensor import samples, sharded


class DenseValues:
    """The field `step` of the run's record is the step of the stored values. It
    is absent while they are not all of one step of the present tables."""

    def __init__(self, model: BoundModel, team: RankTeam) -> None:
        self._model = model
        self._team = team

    def size(self) -> int:
        """Returns the bytes of all stages' values. All ranks call it."""
        own = sum(tensor.nbytes for tensor in self._tensors().values())
        is_first = self._team.ranks.rank == self._team.layout.stage[0]
        return int(self._team.ranks.reduce([own * is_first])[0])

    @torch.no_grad()
    def load(self) -> tuple[str, ...]:
        """Reads one tensor at a time, so that a rank needs no room for all.

        Returns the names of the tensors that the cluster lacks.
        """
        missing = []
        self._model.values.load_extra(self._model.parts)
        for name, tensor in self._tensors().items():
            whole = values.read(self._model.store, {}, [name]).get(name)
            if whole is None:
                missing.append(name)
                continue
            entry = self._model.entries.get(name)
            values.check_shape(name, tensor, whole, entry)
            if sharded.is_sharded(tensor) and whole.shape == tensor.shape:
                tensor.copy_(sharded.like(whole, tensor))
            else:
                values.put(tensor, whole)
        return tuple(missing)

    @torch.no_grad()
    def save(self, step: int, change: float) -> Outcome | None:
        """Stores the values of the first worker with the highest `change`. All
        ranks call it, and one of each stage writes.

        Returns:
            None unless that worker's values differ from this rank's.

        Raises:
            FailedPrecondition: a parameter is not finite.
            InvalidArgument: two stages use one name for different parameters.
        """
        ranks = self._team.ranks
        layout = self._team.layout
        changes = ranks.gather(float(change))
        parts = ([changes[x] for x in own] for own in layout.workers)
        by_worker = [NO_LAYERS if NO_LAYERS in x else max(x) for x in parts]
        if max(by_worker) == NO_LAYERS:
            return None
        index = by_worker.index(max(by_worker))
        chosen = layout.workers[index]
        writers = [min(set(stage) & set(chosen)) for stage in layout.stages]
        copies = {}
        sums = {}
        for name, tensor in self._tensors().items():
            whole = sharded.whole(tensor)
            if isinstance(tensor, nn.Parameter):
                is_finite = bool(whole.isfinite().all())
                sums[name] = samples.checksum([whole]) if is_finite else None
            if ranks.rank in writers:
                copies[name] = values.Copy(whole.detach().cpu().clone(), (0, 0))
        if ranks.rank in writers:
            extra = self._model.parts.extra.save().items()
            copies |= {name: values.Copy(x, (0, 0)) for name, x in extra}
        stored = _merge(ranks.gather(sums if ranks.rank in chosen else {}))
        write = functools.partial(self._model.values.write, copies, True)
        losses = self._model.losses.fields()
        if ranks.rank != writers[0]:  # only one stage of a pipeline has a loss
            losses = {key: x for key, x in losses.items() if x}
        for writer in writers:
            run = {"step": step if writer == writers[-1] else None, **losses}
            ranks.run_on(writer, functools.partial(write, run=run))
        if sums.items() <= stored.items():
            return None
        return Outcome(Peers.OUTVOTED, index, by_worker[index])

    def _tensors(self) -> dict[str, Tensor]:
        return {
            name: tensor
            for name, tensor in self._model.parts.dense()
            if not (nn.parameter.is_lazy(tensor) or tensor.is_meta)
        }


def _merge(ranks: list[dict[str, int | None]]) -> dict[str, int]:
    """Checks the checksums of each rank's parameters. None stands for NaN."""
    seen: dict[str, int] = {}
    for name, checksum in (pair for sums in ranks for pair in sums.items()):
        if checksum is None:
            raise FailedPrecondition(
                f"{name} holds a NaN or an infinity, so the model keeps its "
                "last save",
                action="save the model",
                hint="load a checkpoint",
            )
        if seen.setdefault(name, checksum) != checksum:
            raise invalid(
                f"two ranks have different parameters called {name}",
                "give each stage's layers the names that they have in the "
                "whole model, and all ranks of a stage the same initial values",
            )
    return seen
