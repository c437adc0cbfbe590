"""Raises ImportError on a processor on which loading `_core` would crash."""

import ctypes
import os
import sys


def _check() -> None:
    # An editable installation keeps its compiled files in a second folder.
    for folder in sys.modules["paramo"].__path__:
        path = os.path.join(folder, "libparamo_cpu.so")
        if os.path.exists(path):
            find_problem = ctypes.CDLL(path).ParamoFindInstructionSetProblem
            find_problem.restype = ctypes.c_char_p
            if problem := find_problem():
                raise ImportError(problem.decode(), name="paramo")


_check()
