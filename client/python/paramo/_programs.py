"""Entry point of the commands that the wheel installs."""

import os
import signal
import sys
from pathlib import Path


def main() -> None:
    """Replaces this process with the bundled program of the command's name."""
    program = Path(__file__).parent / "bin" / Path(sys.argv[0]).resolve().name
    # Python ignores these signals, and the program would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    os.execv(program, [str(program), *sys.argv[1:]])
