"""Confines a script to a network namespace that has only loopback.

Other parameter servers listen on all addresses, without authentication.
"""

import json
import os
import subprocess
import sys

_ENTERED = "BENCH_LOOPBACK_NETWORK"
# PaddlePaddle's workers listen on the address of the host's name.
_SETUP = 'ip link set lo up && hostname localhost && exec "$@"'


def enter() -> None:
    """Restarts the script in a new namespace, unless it has done so before."""
    if _ENTERED not in os.environ:
        if os.geteuid() != 0:
            sys.exit("creating a network namespace needs root")
        os.environ[_ENTERED] = "1"
        unshare = ["unshare", "--net", "--uts", "sh", "-c", _SETUP, "sh"]
        os.execvp("unshare", [*unshare, sys.executable, *sys.argv])
    require()


def require() -> None:
    """Exits unless loopback is the only interface that is up."""
    listed = subprocess.check_output(["ip", "-json", "link", "show", "up"])
    names = [link["ifname"] for link in json.loads(listed) if link]
    if names != ["lo"]:
        sys.exit(f"expected only the loopback interface, but found {names}")
