"""Simulated hosts, each with its own boot id, date and file system.

A host is a mount namespace, so the kernel releases its loop device when its
last process ends.
"""

import fcntl
import os
import struct
import subprocess
import uuid
from pathlib import Path

import pytest
from support.calendars import Calendar
from support.processes import spawn

_VOLUME_BYTES = 1 << 30  # of a sparse file
_MKFS = {
    "ext4": ["mkfs.ext4", "-q", "-J", "size=8"],
    "xfs": ["mkfs.xfs", "-q"],
}
# FS_IOC_SHUTDOWN, and its flag that writes neither the data nor the journal.
_SHUTDOWN, _NO_FLUSH = 0x8004587D, 2


class Host:
    """Keeps its files in the new directory `folder`.

    Attributes:
        volume: the path through which the test reaches the file system.
        wrapper: a command that runs its arguments on this host, in `volume`.
    """

    def __init__(self, folder, file_system, calendar_library):
        if os.geteuid() != 0 or not os.path.exists("/dev/loop-control"):
            pytest.skip("needs root and loop devices")
        self._mount_point = folder / "volume"
        self._mount_point.mkdir(parents=True)
        self._image = folder / "image"
        self._image.touch()
        os.truncate(self._image, _VOLUME_BYTES)
        subprocess.run([*_MKFS[file_system], self._image], check=True)
        self._boot_id = folder / "boot_id"
        self.reboot()
        self.calendar = Calendar(folder / "date", calendar_library)

    def __enter__(self):
        self._holder = spawn(
            ["unshare", "--mount", "sh", "-c", "echo ready; exec cat"],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        try:
            assert self._holder.stdout.readline() == b"ready\n"
            self._enter = ["nsenter", "--mount", f"--target={self._holder.pid}"]
            self._run("mount", "--bind", self._boot_id,
                      "/proc/sys/kernel/random/boot_id")
            self._mount()
        except BaseException:
            self.__exit__()
            raise
        self.volume = Path(f"/proc/{self._holder.pid}/root{self._mount_point}")
        variables = [f"{k}={v}" for k, v in self.calendar.environment.items()]
        self.wrapper = [
            *self._enter, "env", f"--chdir={self._mount_point}", *variables]
        return self

    def __exit__(self, *_):
        self._holder.communicate()
        self._image.unlink()

    def write_back(self):
        """Writes all dirty pages, as the kernel does from time to time."""
        subprocess.run(["sync", "--file-system", self.volume], check=True)

    def fail_volume(self):
        """Discards the unsynced writes, and fails all further ones."""
        directory = os.open(self.volume, os.O_RDONLY)
        try:
            # Without the mount, this would stop a file system of the machine.
            assert os.fstat(directory).st_dev != self._image.stat().st_dev
            fcntl.ioctl(directory, _SHUTDOWN, struct.pack("I", _NO_FLUSH))
        finally:
            os.close(directory)

    def remount(self):
        """Requires that the host's processes have ended."""
        self._run("umount", self._mount_point)
        self._mount()

    def reboot(self):
        """Changes only the boot id."""
        self._boot_id.write_text(f"{uuid.uuid4()}\n")

    def _mount(self):
        self._run("mount", "-o", "loop", self._image, self._mount_point)

    def _run(self, *command):
        subprocess.run([*self._enter, *command], check=True)
