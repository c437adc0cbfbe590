"""Opens the archives of tests/compat."""

import subprocess
from pathlib import Path

DIRECTORY = Path(__file__).parents[2] / "compat"


def unpack(release, name, directory):
    """Returns `directory`."""
    archive = DIRECTORY / f"{release}-{name}.tar.xz"
    subprocess.run(["tar", "-xof", archive, "-C", directory], check=True)
    return directory
