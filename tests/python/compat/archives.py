"""Opens the archives of tests/compat."""

import contextlib
import fcntl
import shutil
import subprocess
from pathlib import Path

DIRECTORY = Path(__file__).parents[2] / "compat"


def unpack(release, name, directory):
    """Extracts the archive into `directory`, and returns that directory."""
    archive = DIRECTORY / f"{release}-{name}.tar.xz"
    subprocess.run(["tar", "-xof", archive, "-C", directory], check=True)
    return directory


@contextlib.contextmanager
def unpacked_cluster(release, name, directory):
    """As `unpack`. The archive fixes the ports, so test runs take turns."""
    with open(DIRECTORY / f"{release}-{name}.tar.xz") as archive:
        fcntl.flock(archive, fcntl.LOCK_EX)
        yield unpack(release, name, directory)


def remove_scratch_files(directory):
    """Removes what a StorageCluster does not need after a clean stop."""
    for pattern in "*.out", "*.ready", "*/log/buffer":
        for path in directory.glob(pattern):
            path.unlink()
    for path in directory.glob("*/shm"):
        shutil.rmtree(path)
