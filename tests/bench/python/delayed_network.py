"""Test hosts whose packets are delayed and counted.

Many kernels lack netem, so each host has a TUN device, and a thread of this
process forwards the packets. The hosts have no route to anything else.
"""

import collections
import contextlib
import fcntl
import os
import select
import socket
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

sys.path.append(str(Path(__file__).parents[2] / "python"))
from support.private_network import Host, Network

# From linux/if_tun.h.
TUNSETIFF, TUNSETOFFLOAD = 0x400454CA, 0x400454D0
IFF_TUN, IFF_NO_PI, IFF_VNET_HDR = 0x0001, 0x1000, 0x4000
TUN_F_CSUM, TUN_F_TSO4 = 0x01, 0x02

# A frame is a virtio_net_hdr and an IP packet.
HEADER_BYTES = 10
FRAME_BYTES_MAX = HEADER_BYTES + 65536
DESTINATION = slice(HEADER_BYTES + 16, HEADER_BYTES + 20)


def open_device(name: str) -> int:
    """Creates a TUN device that lasts until the result is closed.

    Like a network card, it spares its host the checksums and the segmentation.
    """
    device = os.open("/dev/net/tun", os.O_RDWR)
    flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), flags))
    fcntl.ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4)
    return device


class DelayedNetwork:
    """One host for each address, until `stack` is closed.

    Attributes:
        rtt: the delay of a round trip in seconds; it may change at any time.
        hosts, sent, received: the hosts and their bytes so far, by address.
    """

    def __init__(
        self, folder: Path, stack: contextlib.ExitStack, addresses: list[str]
    ) -> None:
        self.rtt = 0.0
        self.hosts: dict[str, Host] = {}
        self.sent = dict.fromkeys(addresses, 0)
        self.received = dict.fromkeys(addresses, 0)
        self._devices: dict[str, int] = {}
        self._stopping = threading.Event()
        network = Network(folder, stack)
        for address in addresses:
            host = self.hosts[address] = Host(network)
            name = f"tun{host.pid}"
            self._devices[address] = open_device(name)
            stack.callback(os.close, self._devices[address])
            move = ["ip", "link", "set", name, "netns", str(host.pid)]
            subprocess.run(move, check=True)
            host.ip(f"link set {name} name eth0 mtu 9000 txqueuelen 10000 up")
            host.ip(f"address add {address}/24 dev eth0")
        router = threading.Thread(target=self._route, name="router")
        router.start()
        stack.callback(router.join)
        stack.callback(self._stopping.set)

    def _route(self) -> None:
        senders = {device: x for x, device in self._devices.items()}
        delayed: collections.deque = collections.deque()
        while not self._stopping.is_set():
            wait = delayed[0][0] - time.monotonic() if delayed else 0.1
            for device in select.select(senders, [], [], max(wait, 0))[0]:
                frame = os.read(device, FRAME_BYTES_MAX)
                to = socket.inet_ntoa(frame[DESTINATION])
                if frame[HEADER_BYTES] >> 4 != 4 or to not in self._devices:
                    continue
                self.sent[senders[device]] += len(frame) - HEADER_BYTES
                self.received[to] += len(frame) - HEADER_BYTES
                delayed.append((time.monotonic() + self.rtt / 2, to, frame))
            while delayed and delayed[0][0] <= time.monotonic():
                _, to, frame = delayed.popleft()
                os.write(self._devices[to], frame)
