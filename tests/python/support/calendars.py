"""Changes the date of single processes, with calendar_preload.cc."""

import struct
import subprocess
from pathlib import Path


def compile_library(directory):
    """Returns the path of the library for `Calendar`."""
    path = Path(directory) / "calendar.so"
    source = Path(__file__).with_name("calendar_preload.cc")
    subprocess.run(["c++", "-shared", "-fPIC", "-o", path, source], check=True)
    return path


class Calendar:
    """The calendar clock of the processes that have its `environment`."""

    def __init__(self, path, library):
        self._path = path
        path.write_bytes(bytes(8))
        self.environment = {
            "LD_PRELOAD": str(library),
            "CALENDAR_OFFSET_FILE": str(path),
        }

    def set(self, offset):
        with open(self._path, "r+b") as file:  # it is mapped, so not truncated
            file.write(struct.pack("q", offset))

    def is_used_by(self, process):
        return str(self._path) in Path(f"/proc/{process.pid}/maps").read_text()
