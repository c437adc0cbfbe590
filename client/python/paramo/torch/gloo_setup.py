"""Connects ranks with Gloo, on addresses at which they can reach each other.

Gloo's default is the address of the host's name, which is often a loopback
address. A rank that Gloo cannot reach would also wait for hours.
"""

from __future__ import annotations

import contextlib
import datetime
import fcntl
import ipaddress
import json
import os
import secrets
import socket
import struct
import threading
import time
from pathlib import Path
from typing import Any

from torch import distributed

from paramo.torch import private

# The time to connect once all ranks have arrived, and more for each rank.
_CONNECT_SECONDS = 60.0
_RANK_SECONDS = 0.25
_POLL_SECONDS = 0.2
_SIOCGIFADDR = 0x8915
_NCCL_DEFAULTS = "ib", "^docker,lo,virbr"  # in the order in which NCCL tries


class Meeting:
    """One attempt to connect `members`, through the default group's store.

    Args:
        members: global ranks, which all make the same calls.
        timeout: seconds to wait for a peer's arrival, and for later messages.
    """

    def __init__(self, members: tuple[int, ...], timeout: float) -> None:
        self._members = members
        self._index = members.index(distributed.get_rank())
        self._limit = datetime.timedelta(seconds=timeout)
        self._seconds = _CONNECT_SECONDS + _RANK_SECONDS * len(members)
        store = private.default_store()
        key = f"paramo/{hash(members):x}"
        # A launcher's store may still have the addresses of an earlier attempt.
        if not self._index:
            store.set(key, secrets.token_hex(8))
        store.wait([key], self._limit)
        prefix = f"{key}/{store.get(key).decode()}"
        c10d: Any = distributed
        self._store = c10d.PrefixStore(prefix, store)
        chosen = _interface_address(os.getenv("NCCL_SOCKET_IFNAME", ""))
        own = _host_identity(), chosen or _address_towards(_host_of(store))
        self._hosts = self._gather("host", own, self._limit)
        if not self._index:
            store.delete_key(key)

    def connect(self) -> Any:
        """Returns a `ProcessGroupGloo`.

        Raises:
            RuntimeError: on all ranks, if any rank cannot connect.
        """
        devices = []
        problem = ""
        try:
            devices = self._listen()
        except (RuntimeError, ValueError) as error:
            problem = str(error)
        self._agree("listen", problem)
        result = self._await_group(devices)
        self._agree("connect", result if isinstance(result, str) else "")
        return result

    def _listen(self) -> list[Any]:
        create = distributed.ProcessGroupGloo.create_device
        if names := os.getenv("GLOO_SOCKET_IFNAME"):
            return [create(interface=name) for name in names.split(",")]
        if len({identity for identity, _ in self._hosts}) == 1:
            return [create(hostname="127.0.0.1")]
        # The store's own host may know the store only by a loopback address.
        peer = next((address for _, address in self._hosts if address), "")
        address = (
            self._hosts[self._index][1]
            or _address_towards(peer)
            or _address_towards(socket.gethostname())
            or next(filter(None, map(_interface_address, _NCCL_DEFAULTS)), "")
        )
        return [create(hostname=address or "127.0.0.1")]

    def _await_group(self, devices: list[Any]) -> Any:
        """Returns the group, this rank's problem as a string, or None after a
        peer's failure. Gloo runs on a thread, because it cannot be stopped."""
        size = len(self._members)
        results = []

        def create() -> None:
            arguments = self._store, self._index, size, devices, self._limit
            try:
                results.append(private.gloo_group(*arguments))
            except Exception as error:
                results.append(repr(error))

        deadline = time.monotonic() + self._seconds
        thread = threading.Thread(None, create, "paramo-gloo", daemon=True)
        thread.start()
        while True:
            thread.join(_POLL_SECONDS)
            if results:
                return results.pop()
            if self._store.check(["failed"]):
                return None
            if time.monotonic() > deadline:
                return f"some peers have not answered in {self._seconds:.0f} s"

    def _agree(self, action: str, problem: str) -> None:
        """Raises the first problem of any rank."""
        if problem:
            self._store.set("failed", "1")
        # A live peer reports within `_seconds`, but a dead peer never reports.
        limit = datetime.timedelta(seconds=2 * self._seconds)
        try:
            problems = self._gather(action, problem, limit)
        except RuntimeError as error:
            message = f"a rank has left while connecting: {problem or error}"
            raise RuntimeError(message) from error
        for rank, found in zip(self._members, problems, strict=True):
            if found:
                raise RuntimeError(f"rank {rank} cannot {action}: {found}")

    def _gather(
        self, name: str, value: Any, limit: datetime.timedelta
    ) -> list[Any]:
        keys = [f"{name}/{rank}" for rank in self._members]
        self._store.set(keys[self._index], json.dumps(value))
        self._store.wait(keys, limit)
        return [json.loads(x) for x in self._store.multi_get(keys)]


def _host_identity() -> str:
    """Returns a string that is equal for ranks with one loopback interface."""
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text()
        network = os.readlink("/proc/thread-self/ns/net")
    except OSError:
        return secrets.token_hex(8)
    return f"{socket.gethostname()} {boot} {network}"


def _host_of(store: Any) -> str:
    while hasattr(store, "underlying_store"):
        store = store.underlying_store
    return getattr(store, "host", "")


def _address_towards(host: str) -> str:
    """Returns this host's address on the route to `host`, or "" if only a
    loopback or link-local address has a route. No packet is sent."""
    targets = []
    with contextlib.suppress(OSError):
        targets = socket.getaddrinfo(host or None, 1, type=socket.SOCK_DGRAM)
    # IPv4 comes first, because Gloo needs one family on all ranks.
    for family, kind, _, _, target in sorted(targets, key=lambda x: x[0]):
        with contextlib.suppress(OSError), socket.socket(family, kind) as probe:
            probe.connect(target)
            address = ipaddress.ip_address(probe.getsockname()[0])
            if not (address.is_loopback or address.is_link_local):
                return str(address)
    return ""


def _interface_address(pattern: str) -> str:
    """Returns the IPv4 address of the first matching interface, or "".

    As for NCCL, `pattern` lists prefixes of names. A leading "^" excludes these
    interfaces, and a leading "=" requires whole names.
    """
    names = tuple(filter(None, pattern.lstrip("^=").split(",")))
    for _, name in socket.if_nameindex() if names else ():
        is_listed = name in names if "=" in pattern else name.startswith(names)
        if is_listed != pattern.startswith("^"):
            with contextlib.suppress(OSError), socket.socket() as probe:
                request = struct.pack("40s", name.encode())
                answer = fcntl.ioctl(probe, _SIOCGIFADDR, request)
                return socket.inet_ntoa(answer[20:24])
    return ""
