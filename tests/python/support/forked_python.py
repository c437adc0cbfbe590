"""The command `python` for programs that import Paramo but not PyTorch."""

import sys

from support import preloaded, processes  # noqa: F401 (sets the fork's owner)

# The program has another process id than the command; see preloaded.py.
FORKED_PYTHON = [sys.executable, "-S", preloaded.__file__, "--no-torch"]
