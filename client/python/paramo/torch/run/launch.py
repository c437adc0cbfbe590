"""What the launcher says about this process, through its environment."""

from __future__ import annotations

import os
import secrets
from typing import Any

from paramo.torch.messages import warn

_TOKEN = secrets.token_hex(8)  # a restarted container has the same process id


def count_workers(workers: int | None, label: str | None) -> int:
    """Returns `workers=`, whose default with a label is $WORLD_SIZE.

    In a released program, each rank may train a model of its own.
    """
    size = os.getenv("WORLD_SIZE", "")
    if workers is not None or not size.isdecimal() or int(size) < 2:
        return 1 if workers is None else workers
    if label is None:
        warn(
            f"WORLD_SIZE is {size}, but this worker trains alone. To train "
            f"together, pass workers={size} or run=; to confirm, workers=1"
        )
    return int(size) if label else 1


def mark() -> dict[str, Any] | None:
    """Describes this attempt, if a launcher may make another."""
    if launch := os.getenv("PARAMO_LAUNCH"):
        return {"id": launch, "process": f"{_TOKEN}/{os.getpid()}"}
    for name, count in (
        ("TORCHELASTIC_RUN_ID", "TORCHELASTIC_RESTART_COUNT"),
        ("SLURM_JOB_ID", "SLURM_RESTART_COUNT"),
    ):
        if launch := os.getenv(name):
            attempt = os.getenv(count, "")
            return {
                "id": launch,
                "attempt": attempt.isdecimal() and int(attempt),
            }
    return None


def restarts(earlier: dict[str, Any] | None) -> bool:
    """Whether this process replaces the one that has left this mark."""
    if not (earlier and (own := mark())) or own["id"] != earlier["id"]:
        return False
    is_later: bool = own.get("attempt", 0) > earlier.get("attempt", 0)
    return is_later or own.get("process") != earlier.get("process")
