"""What the launcher says about this process, through its environment."""

from __future__ import annotations

import contextlib
import os
import secrets
import socket
from pathlib import Path
from typing import Any

_TOKEN = secrets.token_hex(8)  # a restarted container has the same process id


def mark() -> dict[str, Any] | None:
    """Describes this attempt, if a launcher may make another."""
    process = f"{_TOKEN}/{os.getpid()}"
    if launch := os.getenv("PARAMO_LAUNCH"):
        return {"id": launch, "process": process}
    for name, count in (
        ("TORCHELASTIC_RUN_ID", "TORCHELASTIC_RESTART_COUNT"),
        ("SLURM_JOB_ID", "SLURM_RESTART_COUNT"),
    ):
        if launch := os.getenv(name):
            attempt = os.getenv(count, "")
            found: dict[str, Any] = {"id": launch}
            found["attempt"] = attempt.isdecimal() and int(attempt)
            if name.startswith("TORCHELASTIC") and (slot := _slot()):
                found |= {"slot": slot, "occupant": process}
            return found
    return None


def finished(own: dict[str, Any] | None) -> dict[str, Any] | None:
    """Returns the mark of a finished run. A script that `torchrun` runs may
    start the next program in the same slot."""
    return own and {key: x for key, x in own.items() if key != "slot"}


def restarts(earlier: dict[str, Any] | None, own: Any) -> bool:
    """Whether the process of the mark `own` replaces that of `earlier`.

    An agent of `torchrun` counts only the failures of its own workers. After a
    failure elsewhere, or when a host joins, it restarts them at the same count.
    """
    if not (earlier and own) or own["id"] != earlier["id"]:
        return False
    if "slot" in own and own["slot"] == earlier.get("slot"):
        if own["occupant"] != earlier["occupant"]:
            return True
    is_later: bool = own.get("attempt", 0) > earlier.get("attempt", 0)
    return is_later or own.get("process") != earlier.get("process")


def may_restart(earlier: dict[str, Any] | None, own: Any) -> bool:
    """As `restarts`, but also true if only another host's worker can tell."""
    if not (earlier and own) or own["id"] != earlier["id"]:
        return False
    has_hosts = os.getenv("LOCAL_WORLD_SIZE") != os.getenv("WORLD_SIZE")
    return restarts(earlier, own) or ("slot" in own and has_hosts)


def is_repeated() -> bool:
    """Whether the launcher counts a restart, for a run that keeps no mark."""
    return bool((mark() or {}).get("attempt"))


def _slot() -> str | None:
    """Identifies the parent process, and this worker's place under it."""
    with contextlib.suppress(OSError):
        parent = os.getppid()
        rank = os.getenv("LOCAL_RANK")
        status = Path(f"/proc/{parent}/stat").read_bytes()
        started = int(status.rpartition(b")")[2].split()[19])
        return f"{socket.gethostname()}/{parent}/{started}/{rank}"
    return None
