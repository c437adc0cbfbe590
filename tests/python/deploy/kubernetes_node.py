"""Runs an API server's pods without a kubelet, which would alter the host.

Each pod gets a network namespace and a new IP. Its containers run in the
image's read-only file system, with the user, command, environment, volumes and
probes of the pod spec. Resource limits and NetworkPolicies are not enforced.
"""

import base64
import contextlib
import dataclasses
import http.client
import os
import re
import shlex
import subprocess
import time
import zlib
from pathlib import Path

from support.preloaded_guest import guest_torch_python
from support.waiting import TIMEOUT, wait_until


@dataclasses.dataclass
class Files:
    """An image: its root, and this machine's paths by where they appear.

    If it is `preloaded`, its `python` has already imported PyTorch.
    """

    root: Path
    borrowed: dict[str, str] = dataclasses.field(default_factory=dict)
    search_path: str = "/usr/bin"
    preloaded: bool = False


class Nodes:
    """Acts for every node, whenever sync() is called."""

    def __init__(self, api, network, rootfs):
        self.api, self.network = api, network
        self.images = {"paramo": Files(rootfs)}  # by repository
        self.pods = {}  # by UID, including deleted ones
        self.expected_exits = {}  # of failing containers, by namespace
        self._records = {}
        self._scheduled = api.watch("pods?fieldSelector=spec.nodeName!=")

    def sync(self, namespace):
        for manifest in self._scheduled.copy().values():
            if manifest["metadata"]["namespace"] != namespace:
                continue
            uid = manifest["metadata"]["uid"]
            if uid not in self.pods:
                ip = f"192.0.2.{64 + len(self.pods)}"
                self.pods[uid] = Pod(self, manifest, ip)
            self.pods[uid].sync("deletionTimestamp" in manifest["metadata"])

    def route_services(self, pod):
        """Gives the pod the cluster IPs of the Services for it alone."""
        for service in pod.get("services")["items"]:
            spec, name = service["spec"], service["metadata"]["name"]
            if "statefulset.kubernetes.io/pod-name" not in spec["selector"]:
                continue
            self._records[spec["clusterIP"]] = f"{name}.{pod.namespace}.svc"
            if spec["selector"].items() <= pod.labels.items():
                # A constant MAC address keeps the peers' ARP caches valid.
                mac = zlib.crc32(spec["clusterIP"].encode()).to_bytes(4, "big")
                pod.host.ip(f"link set eth0 address 02:00:{mac.hex(':')}")
                pod.host.ip(f"address add {spec['clusterIP']}/24 dev eth0")
        self.network.publish("\n".join(
            f"{ip} {name}.test" for ip, name in self._records.items()))


class Pod:
    """Never restarts a container: an unexpected exit fails the test."""

    def __init__(self, nodes, manifest, ip):
        self._nodes, self.spec, self.ip = nodes, manifest["spec"], ip
        metadata = manifest["metadata"]
        self.name, self.namespace = metadata["name"], metadata["namespace"]
        self.labels, self._uid = metadata["labels"], metadata["uid"]
        self._is_hook = "helm.sh/hook" in metadata.get("annotations", {})
        self._path = f"namespaces/{self.namespace}/pods/{self.name}"
        self._folder = nodes.network.folder / f"{self.name}-{ip}"
        self._folder.mkdir()
        self.log = self._folder / "log"
        self.host = nodes.network.add_host(ip)
        nodes.route_services(self)
        self.volumes = {volume["name"]: self._make_volume(volume)
                        for volume in self.spec["volumes"]}
        self._pending = (self.spec.get("initContainers", [])
                         + self.spec["containers"])
        self.ready = self.deleted = self._stopping = False
        self._status = None
        self._start_next_container()

    def get(self, path):
        return self._nodes.api.get(f"namespaces/{self.namespace}/{path}")

    def exec(self, *command):
        """Returns the command's output, or None if it fails."""
        pid = self.process.pid
        with contextlib.suppress(OSError):
            if os.readlink(f"/proc/{pid}/root") == "/":  # it is still mounting
                return None
        enter = "nsenter", f"--target={pid}", "--mount", *self._as_user(command)
        process = self.host.start(*enter, text=True, stdout=subprocess.PIPE)
        output, _ = process.communicate(timeout=TIMEOUT)
        return None if process.returncode else output

    def probe(self, kind):
        probe = self._container.get(f"{kind}Probe")
        if probe is None:
            return True
        if "exec" in probe:
            return self.exec(*probe["exec"]["command"]) is not None
        return self.http_status(**probe["httpGet"]) == 200

    def http_status(self, port, path, scheme="HTTP", headers=None):
        assert scheme == "HTTP"
        [number] = [entry["containerPort"] for entry in self._container["ports"]
                    if entry["name"] == port]
        server = http.client.HTTPConnection(self.ip, number, timeout=30)
        with contextlib.suppress(OSError), contextlib.closing(server):
            server.request("GET", path, headers=headers or {})
            with server.getresponse() as response:
                return response.status

    def sync(self, deleting):
        code = self.process.poll()
        if deleting:
            self._stop(code)
        elif code is None:
            if self.ready and time.monotonic() < self._probed_at + 2:
                return  # A kubelet's probes are rarer still.
            self._probed_at = time.monotonic()
            self._started = self._started or self.probe("startup")
            assert not self._started or self.probe("liveness"), self.name
            self._report("Running", self._started and not self._pending
                         and self._is_ready())
        elif code and (self._is_hook or code in
                       self._nodes.expected_exits.get(self.namespace, ())):
            self._report("Failed")
        else:
            assert (code, self.spec["restartPolicy"]) == (0, "Never"), self.name
            if self._pending:
                self._start_next_container()
            else:
                self._report("Succeeded")

    def _is_ready(self):
        """A command is costly, so it follows its period once it passes."""
        probe = self._container.get("readinessProbe", {})
        if self.ready and "exec" in probe and time.monotonic() < self._probe_at:
            return True
        self._probe_at = time.monotonic() + probe.get("periodSeconds", 10)
        return self.probe("readiness")

    def _stop(self, code):
        if not self._stopping:
            self._stopping, self.ready = True, False
            self.process.terminate()
        elif code is not None and not self.deleted:
            self.deleted = True
            self.host.ip("link delete eth0")
            self._report("Failed" if code else "Succeeded")
            self._write("DELETE", self._path, {
                "gracePeriodSeconds": 0, "preconditions": {"uid": self._uid}})

    def _report(self, phase, ready=False):
        self.ready = ready
        status = {"phase": phase, "podIP": self.ip,
                  "conditions": [{"type": "Ready", "status": str(ready)}]}
        if phase == "Failed":
            # The early time spares the tests a Job's back-off of 10 s.
            end = {"exitCode": self.process.returncode,
                   "finishedAt": "2020-01-01T00:00:00Z"}
            status["containerStatuses"] = [{"name": self._container["name"],
                                            "state": {"terminated": end}}]
        if status != self._status:
            self._status = status
            self._write("PATCH", f"{self._path}/status", {
                "metadata": {"uid": self._uid}, "status": status})

    def _write(self, *request):
        """Retries like a kubelet. A 4xx means that the pod is gone."""
        def is_answered():
            status, _ = self._nodes.api.request(*request)
            return status < 500 and status != 429
        wait_until(is_answered)

    def _start_next_container(self):
        self._container, self._started = self._pending.pop(0), False
        self._image = self._nodes.images[self._container["image"].split(":")[0]]
        self.env = {"PATH": self._image.search_path}
        for source in self._container.get("envFrom", []):
            self.env |= self.secret(source["secretRef"]["name"])
        for entry in self._container["env"]:
            self.env[entry["name"]] = self._value(entry)
        words = self._container["command"] + self._container.get("args", [])
        command = [re.sub(r"\$\((\w+)\)", lambda name: self.env[name[1]], word)
                   for word in words]
        with open(self.log, "a") as log:
            self.process = self.host.start(*self._in_container(command),
                                           stdout=log, stderr=log)

    def _value(self, entry):
        if "valueFrom" not in entry:
            return entry["value"]
        if source := entry["valueFrom"].get("configMapKeyRef"):
            values = self.get(f"configmaps/{source['name']}")["data"]
            return values[source["key"]]
        path = entry["valueFrom"]["fieldRef"]["fieldPath"]
        if label := re.fullmatch(r"metadata.labels\['(.*)'\]", path):
            return self.labels.get(label[1], "")
        return {"metadata.name": self.name, "status.podIP": self.ip,
                "spec.nodeName": self.spec["nodeName"]}[path]

    def secret(self, name):
        return {key: base64.b64decode(value).decode()
                for key, value in self.get(f"secrets/{name}")["data"].items()}

    def _make_volume(self, volume):
        folder, files = self._folder / volume["name"], {}
        if source := volume.get("persistentVolumeClaim"):
            claim = self.get(f"persistentvolumeclaims/{source['claimName']}")
            folder = self._folder.parent / claim["spec"]["volumeName"]
        elif source := volume.get("secret"):
            files = self.secret(source["secretName"])
        elif source := volume.get("configMap"):
            files = self.get(f"configmaps/{source['name']}")["data"]
        folder.mkdir(exist_ok=True)
        os.chown(folder, 0, self.spec["securityContext"]["fsGroup"])
        folder.chmod(0o2770)
        for name, text in files.items():
            (folder / name).write_text(text)
            (folder / name).chmod(source["defaultMode"])
        return folder

    def _in_container(self, command):
        root = self._image.root
        mounts = [(root, "/", "bind,ro"), ("/proc", "/proc", "rbind")]
        mounts += [(path, path, "bind") for path in (
            "/dev/null", "/dev/urandom", "/etc/hosts", "/etc/resolv.conf")]
        mounts += [(self.volumes[mount["name"]], mount["mountPath"],
                    "bind,ro" if mount.get("readOnly") else "bind")
                   for mount in self._container["volumeMounts"]]
        # These come last, because the checkout may be in a volume such as /tmp.
        mounts += [(source, path, "bind,ro")
                   for path, source in self._image.borrowed.items()]
        script = []
        for source, path, options in mounts:
            target = root / path[1:]
            folder = target if os.path.isdir(source) else target.parent
            folder.mkdir(parents=True, exist_ok=True)
            target.touch()
            script.append(["mount", "-no", f"{options},X-mount.mkdir",
                           str(source), str(target)])
        start = self._preloaded if self._image.preloaded else self._as_user
        script.append(["exec", *start(command)])
        return ["unshare", "--mount", "sh", "-ec",
                "\n".join(map(shlex.join, script))]

    def _preloaded(self, command):
        assert command[0] == "python" and self.env["PYTHONUNBUFFERED"]
        user = self.spec["securityContext"]
        python = guest_torch_python(
            root=str(self._image.root), user=user["runAsUser"],
            group=user["runAsGroup"], groups=[user["fsGroup"]], env=self.env)
        return [*python, "-u", *command[1:]]

    def _as_user(self, command):
        user = self.spec["securityContext"]
        return ["chroot", f"--groups={user['fsGroup']}",
                f"--userspec={user['runAsUser']}:{user['runAsGroup']}",
                str(self._image.root), "/usr/bin/env", "-i",
                *map("=".join, self.env.items()), *command]
