"""Makes all ranks take a step, or skip it, together."""

from __future__ import annotations

import math
import zlib

from paramo._core import fault_point
from paramo.errors import Aborted, ParamoError
from paramo.torch import assumptions, callers, private
from paramo.torch.external import order
from paramo.torch.external.layout import MESH_HINT
from paramo.torch.external.ranks import Ballot
from paramo.torch.external.team import RankTeam
from paramo.torch.messages import invalid, rejected_gradient, warn
from paramo.torch.model import finite
from paramo.torch.model.bound import BoundModel
from paramo.torch.run import stopping
from paramo.torch.run.dense_optimizer import DenseOptimizer
from paramo.torch.run.state import RunState
from paramo.torch.run.step import PROCEED, SKIP, Step, Verdict, rejection
from paramo.torch.run.stop_request import Cause
from paramo.torch.step import accelerated, clipping
from paramo.torch.step.pipeline import Push
from paramo.torch.table.gradients import gradient
from paramo.torch.tensor import samples, sharded

_NORM_TOLERANCE = 0.01  # 16-bit sums of one batch may differ by this much


class Update:
    """Takes a vote before the dense update, and another before the push.

    Attributes:
        rejection: why this rank's push has no gradients, if it has none.
    """

    def __init__(
        self, state: RunState, model: BoundModel, team: RankTeam
    ) -> None:
        self._state = state
        self._model = model
        self._team = team
        self._names = dict(model.parts.names)
        self.dense = DenseOptimizer(state.optimizer, self._names)
        self._is_checked = False
        self.rejection: ParamoError | None = None

    def reduce(self, step: Step) -> tuple[Push | None, Verdict]:
        """Returns no push if a peer has gone on to its next batch."""
        state = self._state
        ranks = self._team.ranks
        layout = self._team.layout
        if not self._is_checked:
            module = self._model.module
            order.check_first_step(module, state.optimizer, self._names)
            if ranks.size > 1:
                assumptions.check_scaler()
        self.dense.follow_moves()
        state.pipeline.tables.bind()
        overflows = not step.unscale(state.optimizer)
        error = None if overflows else self._check_gradients()
        failed = (ranks.rank + 1) * bool(error)
        stops = stopping.is_job_stopped()
        result = ranks.vote(Ballot(0, 1, overflows, failed, stops=stops))
        if result.overflows and (found := callers.scaler_in_step()):
            private.mark_overflow(*found)  # all ranks keep the same scale
            accelerated.note_overflow()
        if result.fetches:
            warn("a rank has left out step(), so all ranks skip that step")
            return None, Verdict(updates=False, counts=False)
        state.stop.cause = Cause.JOB_STOP if result.stops else None
        verdict = SKIP if result.overflows else PROCEED
        if result.failed_rank and not result.overflows:
            subject = f"a gradient of rank {result.failed_rank - 1}"
            verdict = rejection(error or rejected_gradient(subject))
        if verdict.updates and not self._is_checked:
            self._compare_ranks()
            self._is_checked = True
        has_rows = verdict.updates and layout.pushes
        if has_rows and layout.pushing_stages > 1:
            # The stages must add up, but a round averages over all pushes.
            grads = state.pipeline.tables.all_gradients()
            gradient.scale(grads, layout.pushing_stages)
        return Push(int(layout.pushes), has_rows), verdict

    def apply(self) -> None:
        """Steps the wrapped optimizer, and raises if that fails on any rank."""
        ranks = self._team.ranks
        error = None
        fault_point("run.step.updating")
        try:
            if self.rejection:
                raise self.rejection
            with self.dense.stepping() as optimizer:
                optimizer.step()
        except Exception as failed:
            error = failed
        own = Ballot(steps=1, failed_rank=(ranks.rank + 1) * bool(error))
        if rank := ranks.vote(own).failed_rank:
            raise error or Aborted(
                f"the optimizer of rank {rank - 1} has raised an error",
                action="take a step",
                applied="no",
                hint="see the log of that rank",
            )

    def _check_gradients(self) -> ParamoError | None:
        pipeline = self._state.pipeline
        pipeline.start_downloads()
        tables = pipeline.tables
        grads = tables.all_gradients()
        flat = {str(i): x for i, x in enumerate(gradient.flat(grads))}
        if finite.check_gradients(self._model, flat) is None:
            return None
        # The error must name the table.
        found = zip(tables.groups(), gradient.get_all(grads), strict=True)
        held = {tables.names.get(k, k.name): x[1] for k, x in found if x}
        return finite.check_gradients(self._model, held)

    def _compare_ranks(self) -> None:
        """Notices a missing wrapper and a wrong mesh, in the first update."""
        layout = self._team.layout
        tables = self._state.pipeline.tables
        grads = [p.grad for p in self._names if not sharded.is_sharded(p)]
        ordered = sorted(tables.groups(), key=lambda rows: rows.spec.declared)
        used = gradient.get_all([rows.gradient for rows in ordered])
        own = (
            samples.checksum(x for x in grads if x is not None),
            [x and zlib.crc32(x[0].sort()[0].numpy().tobytes()) for x in used],
            clipping.own_norm([rows.gradient for rows in ordered], [], 2),
        )
        dense, keys, norms = zip(*self._team.gather(own), strict=True)
        for worker in layout.workers:
            for stage in layout.stages:
                first, *others = (x for x in worker if x in stage)
                if any(keys[x] != keys[first] for x in others):
                    raise invalid(
                        f"ranks {[first, *others]} share a batch, but have "
                        "looked up different ids",
                        "give them the same batch and the same random seed, "
                        f"or {MESH_HINT}",
                    )
                if not all(_is_close(norms[x], norms[first]) for x in others):
                    raise invalid(
                        f"ranks {[first, *others]} share a batch, but have "
                        "different table gradients",
                        "give them the same random seed and replicate the "
                        f"tables' outputs, or {MESH_HINT}",
                    )
        same_place = (
            [x for x in worker if x in layout.stage][0]
            for worker in layout.workers
        )
        if len({dense[x] for x in same_place}) > 1:
            raise invalid(
                "the ranks have different dense gradients, so their layers "
                "would diverge",
                "wrap them in DistributedDataParallel or fully_shard. If some "
                f"ranks share a batch, {MESH_HINT}",
            )


def _is_close(first: float, second: float) -> bool:
    return math.isclose(first, second, rel_tol=_NORM_TOLERANCE)
