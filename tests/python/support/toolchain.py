"""For tests with a minimal PATH, which has only the distribution's tools."""

import os
import shutil

# The folders of the current compiler and CMake.
TOOLCHAIN = [
    os.path.dirname(path)
    for path in map(shutil.which, ("g++", "cmake"))
    if path
]
