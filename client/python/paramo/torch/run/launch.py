"""What the launcher says about this process, through its environment."""

from __future__ import annotations

import contextlib
import os
import re
import secrets
import socket
import sys
import zlib
from pathlib import Path
from typing import Any

_TOKEN = secrets.token_hex(8)  # a restarted container has the same process id


def mark() -> dict[str, Any] | None:
    """Describes this attempt, if a launcher may make another.

    `id` and `attempt` are those of the innermost launcher. Slurm requeues a
    whole batch script, which may run several programs on one model, so the mark
    also has Slurm's count and a checksum of the command line.
    """
    process = f"{_TOKEN}/{os.getpid()}"
    job = os.getenv("SLURM_JOB_ID")
    requeues = _count("SLURM_RESTART_COUNT")
    found: dict[str, Any]
    if launch := os.getenv("PARAMO_LAUNCH"):
        found = {"id": launch, "process": process}
    elif launch := os.getenv("TORCHELASTIC_RUN_ID"):
        found = {"id": launch, "attempt": _count("TORCHELASTIC_RESTART_COUNT")}
        if slot := _slot():
            found |= {"slot": slot, "occupant": process}
    elif job:
        found = {"id": job, "attempt": requeues}
    else:
        return None
    if job:
        found |= {"job": job, "requeues": requeues}
    # torch.distributed.launch gives each rank its own argument.
    words = [x for x in sys.argv if not re.match("--local[-_]rank=", x)]
    return found | {"command": zlib.crc32(ascii(words).encode())}


def note_repeat(
    own: dict[str, Any] | None, ended: dict[str, Any] | None
) -> dict[str, Any] | None:
    """Notes in a mark that its batch script has already finished a run with the
    same command line, as folds do that differ in a variable. A requeue begins
    with the first of these programs, and so must not continue a later one."""
    keys = "job", "requeues", "command"
    if own and ended and all(x in own and own[x] == ended.get(x) for x in keys):
        return own | {"repeats": True}
    return own


def finished(own: dict[str, Any] | None) -> dict[str, Any] | None:
    """Returns the mark of a finished run. A script that `torchrun` runs may
    start the next program in the same slot."""
    return own and {key: x for key, x in own.items() if key != "slot"}


def restarts(earlier: dict[str, Any] | None, own: Any) -> bool:
    """Whether the process of the mark `own` replaces that of `earlier`.

    An agent of `torchrun` counts only the failures of its own workers. After a
    failure elsewhere, or when a host joins, it restarts them at the same count.
    """
    if not (earlier and own and _has_same_command(earlier, own)):
        return False
    if "job" in own and own["job"] == earlier.get("job"):
        if own["requeues"] > earlier["requeues"]:
            return not earlier.get("repeats")
    if own["id"] != earlier["id"]:
        return False
    if "slot" in own and own["slot"] == earlier.get("slot"):
        if own["occupant"] != earlier["occupant"]:
            return True
    is_later: bool = own.get("attempt", 0) > earlier.get("attempt", 0)
    return is_later or own.get("process") != earlier.get("process")


def may_restart(earlier: dict[str, Any] | None, own: Any) -> bool:
    """As `restarts`, but also true if only another host's worker can tell."""
    if not (earlier and own and _has_same_command(earlier, own)):
        return False
    has_hosts = os.getenv("LOCAL_WORLD_SIZE") != os.getenv("WORLD_SIZE")
    is_unclear = own["id"] == earlier["id"] and "slot" in own and has_hosts
    return is_unclear or restarts(earlier, own)


def is_same_launch(earlier: dict[str, Any], own: dict[str, Any]) -> bool:
    """Whether a later attempt of `own` could count as `earlier` again."""
    has_same_job = "job" in own and own["job"] == earlier.get("job")
    is_same = has_same_job or own["id"] == earlier["id"]
    return is_same and _has_same_command(earlier, own)


def is_repeated() -> bool:
    """Whether a launcher counts a restart, for a run that keeps no mark."""
    own = mark() or {}
    return bool(own.get("attempt") or own.get("requeues"))


def _has_same_command(earlier: dict[str, Any], own: dict[str, Any]) -> bool:
    """The stored marks of release 0.11.0 have no command."""
    return earlier.get("command") in (None, own["command"])


def _count(variable: str) -> int:
    text = os.getenv(variable, "")
    return int(text) if text.isdecimal() else 0


def _slot() -> str | None:
    """Identifies the parent process, and this worker's place under it."""
    with contextlib.suppress(OSError):
        parent = os.getppid()
        rank = os.getenv("LOCAL_RANK")
        status = Path(f"/proc/{parent}/stat").read_bytes()
        started = int(status.rpartition(b")")[2].split()[19])
        return f"{socket.gethostname()}/{parent}/{started}/{rank}"
    return None
