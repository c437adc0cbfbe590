"""Starts, pauses and awaits the child processes of a test."""

import atexit
import contextlib
import multiprocessing
import os
import shlex
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from support import preloaded
from support.waiting import TIMEOUT, wait_until

# Options of `started` for a process whose output `finish` returns.
PIPED = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}

# Variables for programs in Go. Idle threads of its scheduler spin, and its
# garbage collector trades memory for processor time.
THRIFTY_GO = {"GOMAXPROCS": "1", "GOGC": "400"}

# The command `python` for programs that import PyTorch; see preloaded.py.
TORCH_PYTHON = [sys.executable, "-S", preloaded.__file__]
_PYTHON_FILE = "PRELOADED_PYTHON_FILE"
os.environ.setdefault(preloaded.OWNER, str(os.getpid()))


def spawn(command, *, log=None, **options):
    """Starts a process that the caller must end.

    Args:
        log: a file that gets its output and errors.
        options: as for `subprocess.Popen`.
    """
    with contextlib.ExitStack() as files:
        if log is not None:
            file = files.enter_context(open(log, "w"))
            options = {"stdout": file, "stderr": file, **options}
        return subprocess.Popen([str(word) for word in command], **options)


@contextlib.contextmanager
def started(command, **options):
    """Starts a process as `spawn` does, and kills it at the end."""
    with spawn(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


class Processes(contextlib.ExitStack):
    """Kills the processes that it has started when it is closed."""

    def start(self, command, **options):
        return self.enter_context(started(command, **options))


def finish(process, status=0):
    """Waits for an exit with `status`; returns the output and the errors."""
    output, errors = process.communicate(timeout=TIMEOUT)
    assert process.returncode == status, errors or output
    return output, errors


def write_torch_python(path):
    """Writes TORCH_PYTHON as one executable file, and returns its path."""
    owner = f"{preloaded.OWNER}={os.environ[preloaded.OWNER]}"
    command = shlex.join(TORCH_PYTHON)
    Path(path).write_text(f'#!/bin/sh\n{owner} exec {command} "$@"\n')
    os.chmod(path, 0o755)
    return str(path)


def _torch_python_file():
    """Returns a file that this process and its children share."""
    if _PYTHON_FILE not in os.environ:
        descriptor, path = tempfile.mkstemp("-python")
        os.close(descriptor)
        atexit.register(os.unlink, path)
        os.environ[_PYTHON_FILE] = write_torch_python(path)
    return os.environ[_PYTHON_FILE]


def torchrun(*arguments):
    """Returns the command of a launcher whose workers are preloaded too."""
    return [
        *("env", f"PYTHON_EXEC={_torch_python_file()}", *TORCH_PYTHON),
        *("-m", "torch.distributed.run", *arguments),
    ]


def fork_context(*modules):
    """Returns a multiprocessing context whose processes start quickly.

    They are forks of a process that has imported PyTorch and `modules`. Unlike
    TORCH_PYTHON, they can be sent any signal.
    """
    context = multiprocessing.get_context("forkserver")
    context.set_executable(_torch_python_file())
    context.set_forkserver_preload(list(modules))
    return context


def thread_states(pid):
    """Returns the kernel's letter for each thread, such as "T" for stopped."""
    states = []
    for stat in Path(f"/proc/{pid}/task").glob("*/stat"):
        # A thread may end at any time.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            states.append(stat.read_text().rpartition(")")[2].split()[0])
    return states


def freeze(pid):
    """Sends SIGSTOP and returns when all threads of the process have stopped.

    The kernel gives the signal to one thread. Until that thread gets a
    processor, the others continue to handle requests.
    """
    os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: all(state in "TZ" for state in thread_states(pid)))


@contextlib.contextmanager
def frozen(*pids):
    """Keeps the processes stopped during the block."""
    with contextlib.ExitStack() as stack:
        for pid in pids:
            stack.callback(os.kill, pid, signal.SIGCONT)
            freeze(pid)
        yield


@contextlib.contextmanager
def small_disks(folders, mib):
    """Mounts a tmpfs on each folder, in a private mount namespace.

    Yields the paths through which this process reaches them, or None if it may
    not mount.
    """
    script = (
        f'for disk; do mount -t tmpfs -o size={mib}m none "$disk" || exit; '
        "done; echo ready; exec cat"
    )
    with started(
        ["unshare", "--mount", "sh", "-c", script, "sh", *folders],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as holder:
        is_ready = holder.stdout.readline() == b"ready\n"
        root = f"/proc/{holder.pid}/root"
        yield [Path(f"{root}{x}") for x in folders] if is_ready else None
