"""TORCH_PYTHON for a caller on a host of private_network.py, or in a container.

The server of preloaded.py is not reachable from another network namespace. The
command therefore returns to the test's namespaces, and the fork, which runs
this file, joins those of the caller. It needs root.
"""

import ctypes
import json
import os
import runpy
import sys
import tempfile

from support.processes import TORCH_PYTHON

# The descriptors through which the fork gets the caller's namespaces.
_NAMESPACES = {"net": 7, "uts": 8, "mnt": 9}
_DIRECTORY = 6
# A test may move into another namespace after it has imported this module.
_HOME = {x: os.open(f"/proc/self/ns/{x}", os.O_RDONLY) for x in _NAMESPACES}


def guest_torch_python(**container):
    """Returns the command. For a container's arguments, see `_confine`."""
    files = " ".join(f"{n}</proc/self/ns/{x}" for x, n in _NAMESPACES.items())
    net, uts, mount = (f"/proc/{os.getpid()}/fd/{x}" for x in _HOME.values())
    return [
        *("sh", "-c", f'exec "$@" {files} {_DIRECTORY}<.', "sh"),
        *("nsenter", f"--net={net}", f"--uts={uts}", f"--mount={mount}"),
        *(*TORCH_PYTHON, __file__, json.dumps(container)),
    ]


def _join():
    for number in _NAMESPACES.values():
        assert ctypes.CDLL(None).setns(number, 0) == 0
    os.fchdir(_DIRECTORY)
    for number in _DIRECTORY, *_NAMESPACES.values(), *_HOME.values():
        os.close(number)


def _confine(root, user, group, groups, env):
    """`root` must have Python and its packages at this machine's paths."""
    os.chroot(root)
    os.chdir("/")
    os.setgroups(groups)
    os.setgid(group)
    os.setuid(user)
    os.environ.clear()
    os.environ.update(env)
    tempfile.tempdir = None


def _run(first, *rest):
    if first == "-u":
        sys.stdout.reconfigure(line_buffering=True)
        _run(*rest)
    elif first == "-m":
        sys.path[0], sys.argv = os.getcwd(), list(rest)
        runpy.run_module(rest[0], run_name="__main__", alter_sys=True)
    elif first == "-c":
        sys.path[0], sys.argv = "", [first, *rest[1:]]
        exec(rest[0], {"__name__": "__main__"})
    else:
        sys.path[0] = os.path.dirname(os.path.abspath(first))
        sys.argv = [first, *rest]
        runpy.run_path(first, run_name="__main__")


if __name__ == "__main__":
    _join()
    if container := json.loads(sys.argv[1]):
        _confine(**container)
    _run(*sys.argv[2:])
