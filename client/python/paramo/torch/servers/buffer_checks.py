"""Finds buffers that differ between workers, which share only parameters."""

from __future__ import annotations

import json

import torch
from torch import Tensor, nn

from paramo.internal import Link, Membership
from paramo.torch.messages import warn
from paramo.torch.private import NormBase
from paramo.torch.run.state import RunState
from paramo.torch.servers import heap
from paramo.torch.servers.dense_set import DenseSet
from paramo.torch.tensor.samples import exact_checksum

_COMPARED_STEP = 3
_ADVICE = "call optimizer.broadcast(model) before evaluating or saving"


class BufferChecks:
    """Reads the buffers in two of the first steps, and in no later one."""

    def __init__(self, state: RunState, dense: DenseSet) -> None:
        self._cluster = state.cluster
        self._model = state.model
        self._dense = dense
        self._steps = 0
        self._first: dict[str, int] = {}  # the checksums in the first step

    def before_step(self, member: Membership, is_expected: bool) -> None:
        """`is_expected` says that the program broadcasts its buffers."""
        self._steps += 1
        if is_expected:
            return
        if self._steps == 1:
            self._check_statistics()
            self._first = self._checksums()
        elif self._steps == _COMPARED_STEP:
            if changed := dict(self._checksums().items() - self._first.items()):
                self._compare(member, changed)

    def _modules(self) -> list[nn.Module]:
        return list(self._model.module.modules()) if self._model else []

    def _check_statistics(self) -> None:
        if any(
            isinstance(x, NormBase)
            and x.training
            and x.track_running_stats
            and (
                x.weight is None
                or not x.weight.requires_grad
                or x.weight in self._dense.remotes
            )
            for x in self._modules() or heap.normalizations()
        ):
            warn(f"running statistics differ between workers; {_ADVICE}")

    def _checksums(self) -> dict[str, int]:
        """Covers persistent buffers, except statistics and integer counters."""
        if self._model is None:
            return {}
        parts = self._model.parts
        norms = (x for x in self._modules() if isinstance(x, NormBase))
        statistics = {buffer for x in norms for buffer in x.buffers()}
        return {
            name: exact_checksum(x)
            for name in parts.buffers
            if type(x := parts.tensors.get(name)) is Tensor
            and not (x in statistics or x.is_meta or x.is_quantized)
            and x.layout == torch.strided
            and x.numel() > (0 if x.is_floating_point() else 1)
        }

    def _compare(self, member: Membership, own: dict[str, int]) -> None:
        """Waits for no peer: of two workers, the later one sees both messages.

        A buffer may change alike on all workers, as in spectral normalization.
        """
        job = member.job
        workers = member.workers
        moment = [member.sessions(fetch=True)[0], job.step]
        # `JobTeam.gather` uses the slots below `workers`.
        mailbox = Link(self._cluster).mailbox(job.name)
        mailbox.write(workers + job.rank, json.dumps([moment, own]).encode())
        messages = mailbox.read(range(workers, 2 * workers)).values()
        peers = [x for at, x in map(json.loads, messages) if at == moment]
        for name in sorted(own):
            if any(peer.get(name) != own[name] for peer in peers):
                warn(
                    f"the buffer {name!r} differs between workers; {_ADVICE}, "
                    'or pass dense="allreduce" to share it in each step'
                )
                return
