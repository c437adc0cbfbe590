"""Hosts in network namespaces, with their own hosts file and DNS server.

The hosts share one bridge and have no route to anything else. Each namespace
lives only as long as its processes, so nothing is left behind.
"""

import os
import signal
import subprocess

from support.processes import started
from support.waiting import TIMEOUT, wait_until


from paramo.local import binary

DNS_ADDRESS = "192.0.2.53"


class Host:
    """A network namespace and a mount namespace."""

    def __init__(self, network):
        self._network = network
        holder = network.start(["unshare", "--net", "--mount", "sh", "-c",
                                "echo ready; exec cat"],
                               stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert holder.stdout.readline() == b"ready\n"
        self.pid = holder.pid
        self._enter = ["nsenter", f"--target={self.pid}", "--net", "--mount"]
        self.ip("link set lo up")
        for name in ("hosts", "resolv.conf", "nsswitch.conf"):
            self.run("mount", "--bind", network.folder / name,
                     f"/etc/{name}").check_returncode()

    def run(self, *command):
        return subprocess.run(
            [*self._enter, *command], text=True, timeout=TIMEOUT,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def ip(self, arguments):
        self.run("ip", *arguments.split()).check_returncode()

    def start(self, *command, **options):
        return self._network.start([*self._enter, *command], **options)

    def serve(self, role, *flags, name=None, **options):
        """Starts a coordinator or server; returns it and its ready file.

        Its files in the network's folder are named by `name`, or its role.
        """
        data = self._network.folder / (name or role)
        ready = data.with_suffix(".ready")
        ready.unlink(missing_ok=True)
        process = self.start(
            binary(f"paramo-{role}"), "--insecure-listen", "--ready-file",
            ready, "--data-dir", data, *flags, **options)
        wait_until(lambda: ready.exists() or process.poll() is not None)
        return process, dict(line.split("=")
                             for line in ready.read_text().split())


class Network:
    """Owns the hosts and every process started on them."""

    def __init__(self, folder, exit_stack):
        self.folder = folder
        self._exit_stack = exit_stack
        (folder / "hosts").write_text("127.0.0.1 localhost\n")
        (folder / "nsswitch.conf").write_text("hosts: files dns\n")
        (folder / "resolv.conf").write_text(
            f"nameserver {DNS_ADDRESS}\nsearch test\n")
        (folder / "zone").touch()
        self._switch = Host(self)
        # A bridge without its own MAC address changes it as ports are added.
        self._switch.ip("link add br0 address 02:00:00:00:00:53 up type bridge")
        self._switch.ip(f"address add {DNS_ADDRESS}/24 dev br0")
        self.dns = self._switch.start(
            "dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv",
            "--no-hosts", "--local=/test/", f"--addn-hosts={folder}/zone",
            stderr=subprocess.PIPE)
        self._await_zone()

    def start(self, command, variables=None, **options):
        # Shared memory would bypass the addresses under test.
        env = {**os.environ, "PARAMO_SHM": "off", **(variables or {})}
        return self._exit_stack.enter_context(
            started(command, env=env, **options))

    def add_host(self, *addresses):
        host = Host(self)
        self._switch.ip(f"link add v{host.pid} up master br0 type veth "
                        f"peer name eth0 netns {host.pid}")
        for address in addresses:
            host.ip(f"address add {address}/24 dev eth0")
        host.ip("link set eth0 up")
        return host

    def publish(self, records):
        """Replaces the DNS records, given in the format of a hosts file."""
        (self.folder / "zone").write_text(records + "\n")
        self.dns.send_signal(signal.SIGHUP)
        self._await_zone()

    def _await_zone(self):
        assert any(b"/zone" in line for line in self.dns.stderr)
