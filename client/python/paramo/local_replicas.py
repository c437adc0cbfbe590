"""Serving replicas on this machine: the real processes, on loopback."""

from __future__ import annotations

import contextlib
import http.client
import os
import shutil
import socket
import subprocess
import tempfile
import time
import weakref
from collections.abc import Callable, Iterable
from pathlib import Path

from paramo.calls.arguments import _count
from paramo.errors import _BY_CODE, DeadlineExceeded, FailedPrecondition
from paramo.local import _lifelines, binary

_POLL_SECONDS = 0.01
_ACTION = "run local replicas"


class LocalReplicas:
    """Runs `paramo serve` as child processes, which end with this process.

    Use it as a context manager, and pass it to `Replicas`. It opens no gRPC
    connection, so this process can still fork.

    Args:
        store: the directory or S3 URL in which `model` is published.
        version: a fixed version to serve instead of `alias`.
        copies: of each shard. Replica i holds shard i % `shards`.
        flags: further flags for every replica.
    """

    def __init__(
        self,
        model: str,
        store: str | os.PathLike[str],
        *,
        alias: str = "production",
        version: int | None = None,
        shards: int = 1,
        copies: int = 1,
        flags: Iterable[str] = (),
    ) -> None:
        self._count = _count(shards, "shards") * _count(copies, "copies")
        followed = f"--model-version={version}"
        self._flags = [
            f"--model={model}",
            f"--store={os.fspath(store)}",
            f"--alias={alias}" if version is None else followed,
            f"--shards={shards}",
            *flags,
        ]
        self._children: list[_Child] = []
        weakref.finalize(self, _stop, self._children)

    @property
    def addresses(self) -> list[str]:
        return [child.address for child in self._children]

    @property
    def address(self) -> str:
        """All addresses, separated by commas."""
        return ",".join(self.addresses)

    @property
    def metrics_addresses(self) -> list[str]:
        return [child.metrics_address for child in self._children]

    @property
    def pids(self) -> list[int]:
        return [child.process.pid for child in self._children]

    def start(self, *, wait: bool = True) -> LocalReplicas:
        """Starts the replicas, unless they run, and waits until they are ready.

        Raises:
            NotFound, DataLoss: there is no version that they can serve.
            FailedPrecondition: a replica exited, with its last output.
        """
        if self._children:
            return self
        try:
            self._children.extend(_Child() for _ in range(self._count))
            for index in range(self._count):
                self._spawn(index)
            if wait:
                _await(self._children, _Child.is_ready)
        except BaseException:
            self.close()
            raise
        return self

    def wait_for(self, version: int, timeout: float = 120.0) -> None:
        """Waits until `version` is current on all replicas but killed ones.

        Raises:
            DeadlineExceeded: after `timeout` seconds, with their health.
        """
        line = f"\nparamo_serve_version {version}\n"
        running = [child for child in self._children if not child.killed]
        _await(running, lambda child: line in child.get("/metrics"), timeout)

    def kill(self, index: int) -> None:
        """Ends a replica with SIGKILL."""
        self._children[index].kill()

    def restart(self, index: int, *, wait: bool = True) -> None:
        """Kills a replica if it runs, and starts it at the same address."""
        self.kill(index)
        self._spawn(index)
        if wait:
            _await([self._children[index]], _Child.is_ready)

    def close(self) -> None:
        """Ends the replicas and deletes their scratch files."""
        _stop(self._children)

    def __enter__(self) -> LocalReplicas:
        return self.start()

    def __exit__(self, *error: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<paramo.LocalReplicas {self.address or 'not running'}>"

    def _spawn(self, index: int) -> None:
        self._children[index].spawn(
            [f"--peers={self.address}", f"--replica={index}", *self._flags]
        )


class _Child:
    """One replica, and the resources that outlast its restarts."""

    process: subprocess.Popen[bytes]

    def __init__(self) -> None:
        self.owner = os.getpid()
        self.killed = True
        self.resources = contextlib.ExitStack()
        self.address = self._reserve_port()
        self.metrics_address = self._reserve_port()
        self._folder = tempfile.mkdtemp(prefix="paramo-replica-")
        self.resources.callback(shutil.rmtree, self._folder, ignore_errors=True)
        self._log = Path(self._folder, "log")
        self._watched, lifeline = os.pipe()
        _lifelines.add(lifeline)
        self.resources.callback(os.close, self._watched)
        self.resources.callback(os.close, lifeline)
        self.resources.callback(_lifelines.discard, lifeline)
        self.resources.callback(self.kill)

    def spawn(self, flags: list[str]) -> None:
        inherited = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("PARAMO_")
        }
        defaults = {
            "PARAMO_DATA_DIR": self._folder,
            "PARAMO_POLL_INTERVAL": "100ms",
        }
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(
                [
                    binary("paramo-serve"),
                    f"--listen={self.address}",
                    f"--metrics-listen={self.metrics_address}",
                    f"--parent-fd={self._watched}",
                    *flags,
                ],
                env=inherited | defaults,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=log,
                pass_fds=(self._watched,),
                start_new_session=True,  # Ctrl-C is for this process
            )
        self.killed = False

    def kill(self) -> None:
        if not self.killed:
            self.killed = True
            self.process.kill()
            self.process.wait()

    def get(self, path: str) -> str:
        """Returns an HTTP page, or "" if the replica does not answer yet."""
        if self.process.poll() is not None:
            output = self._log.read_text(errors="replace")[-2000:].strip()
            raise FailedPrecondition(
                f"the replica at {self.address} exited: {output}",
                action=_ACTION,
                hint="see `paramo serve --help`",
            )
        link = http.client.HTTPConnection(self.metrics_address, timeout=5)
        try:
            link.request("GET", path)
            return link.getresponse().read().decode(errors="replace")
        except (OSError, http.client.HTTPException):
            return ""
        finally:
            link.close()

    def is_ready(self) -> bool:
        code, _, cause = self.get("/readyz").strip().partition(": ")
        if code in _BY_CODE and code != "UNAVAILABLE":
            raise _BY_CODE[code](
                cause, action=_ACTION, hint="see `paramo model versions`"
            )
        return code == "ok"

    def _reserve_port(self) -> str:
        # A socket that is bound but does not listen lets the replica listen on
        # its port, and stops the kernel from giving the port to anyone else.
        holder = self.resources.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{holder.getsockname()[1]}"


def _await(
    children: list[_Child],
    condition: Callable[[_Child], bool],
    timeout: float = 3600.0,
) -> None:
    end = time.monotonic() + timeout
    while children := [child for child in children if not condition(child)]:
        if time.monotonic() > end:
            raise DeadlineExceeded(
                f"waited {timeout:g} s for the replica at "
                f"{children[0].address}, whose health is: "
                + children[0].get("/healthz").strip(),
                action=_ACTION,
                hint="see `paramo model versions`",
            )
        time.sleep(_POLL_SECONDS)


def _stop(children: list[_Child]) -> None:
    # The replicas of a forked process are its parent's.
    while children and children[-1].owner == os.getpid():
        children.pop().resources.close()
