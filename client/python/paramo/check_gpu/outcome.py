"""The ways in which a check ends without passing."""

import signal
import subprocess
from collections.abc import Sequence

# The driver may compile the kernels first, if the GPU is newer than the build.
_PROGRAM_SECONDS_MAX = 300
_QUOTED_LINES_MAX = 20


class Failed(Exception):
    """The GPU code gave a wrong result, an error or no answer."""


class Skipped(Exception):
    """This machine or installation lacks what the check needs."""


def run_program(command: Sequence[str]) -> str:
    """Returns the output of a process, which may crash or hang without harm.

    Raises:
        Failed: with the end of that output.
    """
    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=_PROGRAM_SECONDS_MAX,
        )
    except subprocess.TimeoutExpired as error:
        ending = f"did not end within {error.timeout:.0f} s"
        output = error.output or b""
    else:
        code, output = done.returncode, done.stdout
        if code == 0:
            return output.decode(errors="replace")
        ending = f"exited with status {code}"
        if code < 0:
            ending = f"was ended by a signal: {signal.strsignal(-code)}"
    lines = output.decode(errors="replace").splitlines()[-_QUOTED_LINES_MAX:]
    raise Failed("\n".join([f"the process {ending}", *lines]))
