"""Keeps a resumed run from counting a job's empty rounds as steps.

A worker that sits out a round writes the model's step into that round's push.
A save cannot do that job, because it reaches the cluster after the round.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from paramo.cluster import Cluster
from paramo.internal import Membership
from paramo.torch.data.pushes import Notes
from paramo.torch.data.receipts import Receipts

_KEY = 2**23  # between the keys of ranks and those of `ScheduleNote`
_JOBS = 1 << 12  # a tag has the job's id modulo this, and 36 bits of a clock


class Idle(NamedTuple):
    """Describes the last round that a worker has sat out.

    Attributes:
        steps: the model's before that round. If a peer has stepped in that
            round, the receipts have the step.
        rounds_since: the later rounds before this worker's first one.
    """

    steps: int
    rounds_since: int


def make(job_id: int, clock: int, steps: int) -> Notes:
    """Returns the row for the push that ends the round of this clock."""
    return {_KEY: ((clock + 1) * _JOBS + job_id % _JOBS, steps)}


def read(cluster: Cluster, model: str, member: Membership) -> Idle | None:
    """The model must have receipts, and the worker must have ended no round."""
    keys = np.array([_KEY], np.uint64)
    tags, steps = Receipts(cluster, model).read(keys, in_job=True)
    clock, job = divmod(int(tags[0]), _JOBS)
    if not 0 < clock <= member.first_clock:
        return None
    is_own = job == member.sessions(fetch=True)[0] % _JOBS
    return Idle(int(steps[0]), member.first_clock - clock) if is_own else None
