"""A real Kubernetes control plane on the loopback of a private network."""

import contextlib
import ctypes
import http.client
import json
import os
import secrets
import select
import socket
import ssl
import subprocess
import threading

from support.processes import THRIFTY_GO
from support.waiting import TIMEOUT, wait_until


# The node lifecycle controller is left out, because nodes send no heartbeats.
CONTROLLERS = ("statefulset,deployment,replicaset,job,disruption,"
               "serviceaccount,persistentvolume-binder,pvc-protection,"
               "garbagecollector")
# The chart has no such objects, and each API group costs time at every start.
UNUSED_GROUPS = [
    "autoscaling/v1", "autoscaling/v2",
    *(f"{name}.k8s.io/v1" for name in (
        "authentication", "authorization", "certificates",
        "flowcontrol.apiserver", "node", "rbac.authorization", "resource"))]
# These admit or change a request only according to objects that no test has.
UNUSED_ADMISSION = (
    "CertificateApproval,CertificateSigning,CertificateSubjectRestriction,"
    "DefaultIngressClass,LimitRanger,MutatingAdmissionWebhook,ResourceQuota,"
    "RuntimeClass,ValidatingAdmissionWebhook")
# Helm exits before it has much garbage.
BRIEF_GO = THRIFTY_GO | {"GOGC": "off", "GOMEMLIMIT": "500MiB"}
GATES = "--feature-gates=DynamicResourceAllocation=false"
ETCD = "192.0.2.254:2379"


@contextlib.contextmanager
def inside(host):
    """Moves this thread, and what it starts, into the host's network."""
    setns = ctypes.CDLL(None).setns
    with (open("/proc/thread-self/ns/net") as outer,
          open(f"/proc/{host.pid}/ns/net") as inner):
        assert setns(inner.fileno(), 0) == 0
        try:
            yield
        finally:
            assert setns(outer.fileno(), 0) == 0


class ControlPlane:
    """etcd, the API server, the controller manager and the scheduler.

    Create and use it inside() the host that has the address of ETCD. Requests
    share one connection, so only one thread may make them.
    """

    def __init__(self, network):
        self._network = network
        self._token = secrets.token_hex()
        folder = network.folder
        key, certificate = folder / "api.key", folder / "api.crt"
        subprocess.run(
            ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt",
             "ec_paramgen_curve:P-256", "-subj", "/CN=api", "-addext",
             "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out",
             certificate], check=True, capture_output=True)
        self._tls = ssl.create_default_context(cafile=certificate)
        self._server = self._connect(timeout=TIMEOUT)
        (folder / "tokens").write_text(f"{self._token},a,a,system:masters\n")
        self._kubeconfig = folder / "kubeconfig"
        self._kubeconfig.touch(mode=0o600)
        self._kubeconfig.write_text(f"""
            clusters:
              - name: test
                cluster:
                  server: https://127.0.0.1:6443
                  certificate-authority: {certificate}
            users: [{{name: test, user: {{token: "{self._token}"}}}}]
            contexts: [{{name: test, context: {{cluster: test, user: test}}}}]
            current-context: test
        """)
        # Other tests keep the disk busy, and a slow fsync fails API requests.
        self._start("etcd", f"--data-dir={folder}/etcd", "--unsafe-no-fsync",
                    f"--listen-client-urls=http://{ETCD}",
                    f"--advertise-client-urls=http://{ETCD}")
        self._start(
            "kube-apiserver", f"--etcd-servers=http://{ETCD}",
            "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--enable-priority-and-fairness=false",
            "--service-cluster-ip-range=192.0.2.0/27",
            f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}",
            f"--service-account-key-file={certificate}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://api.test",
            f"--token-auth-file={folder}/tokens",
            *(f"--runtime-config={group}=false" for group in UNUSED_GROUPS),
            "--disable-admission-plugins=TaintNodesByCondition,"
            + UNUSED_ADMISSION,
            f"{GATES},PodTopologyLabelsAdmission=true")
        wait_until(self._is_ready, period=0.2)
        flags = [f"--kubeconfig={self._kubeconfig}", "--leader-elect=false",
                 "--secure-port=0", GATES]
        self._start("kube-controller-manager", *flags,
                    f"--controllers={CONTROLLERS}",
                    "--pvclaimbinder-sync-period=1s")
        # The scheduler can miss the binding of a pod's claim (Kubernetes issue
        # 73216). By default it then looks at that pod again after five minutes.
        self._start("kube-scheduler", *flags,
                    "--pod-max-in-unschedulable-pods-duration=1s")

    def close(self):
        self._server.close()

    def request(self, method, path, body=None):
        """Returns the status and the body. A relative path is in /api/v1."""
        kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
        server = self._server
        if server.sock and select.select([server.sock], [], [], 0)[0]:
            server.close()  # The API server has closed an idle connection.
        try:
            server.request(
                method, os.path.join("/api/v1", path),
                body and json.dumps(body),
                {"Authorization": f"Bearer {self._token}",
                 "Content-Type": f"application/{kind}"})
            response = server.getresponse()
            return response.status, response.read()
        except OSError:
            server.close()
            raise

    def call(self, method, path, body=None):
        status, text = self.request(method, path, body)
        assert status < 300, text
        return json.loads(text)

    def get(self, path):
        return self.call("GET", path)

    def watch(self, path):
        """Returns the objects by UID, which a thread keeps up to date."""
        objects = {}

        def follow():
            with contextlib.closing(self._connect(timeout=None)) as server:
                # Python leaks a socket that is reset between the connection
                # and its wrapping, as when the server is being killed.
                server.sock = self._tls.wrap_socket(
                    socket.socket(), server_hostname=server.host)
                server.sock.connect((server.host, server.port))
                server.request("GET", f"/api/v1/{path}&watch=true", headers={
                    "Authorization": f"Bearer {self._token}"})
                objects.clear()
                for event in map(json.loads, server.getresponse()):
                    uid = event["object"]["metadata"].get("uid")
                    if event["type"] in ("ADDED", "MODIFIED"):
                        objects[uid] = event["object"]
                    else:
                        objects.pop(uid, None)

        def follow_until_the_server_ends():
            # It is killed, possibly in the middle of an event.
            with contextlib.suppress(OSError, http.client.HTTPException,
                                     json.JSONDecodeError):
                while True:  # The API server ends a watch that falls behind.
                    follow()

        threading.Thread(target=follow_until_the_server_ends,
                         daemon=True).start()
        return objects

    def helm(self, *arguments, **options):
        # HELM_* variables could point it at another cluster.
        env = {"PATH": os.environ["PATH"], "HOME": self._network.folder,
               "KUBECONFIG": self._kubeconfig, **BRIEF_GO}
        return subprocess.run(["helm", *arguments], env=env, text=True,
                              capture_output=True, timeout=TIMEOUT, **options)

    def _connect(self, timeout):
        return http.client.HTTPSConnection("127.0.0.1", 6443, timeout=timeout,
                                           context=self._tls)

    def _start(self, *command):
        with open(self._network.folder / f"{command[0]}.log", "w") as log:
            self._network.start(command, THRIFTY_GO, stdout=log, stderr=log)

    def _is_ready(self):
        with contextlib.suppress(OSError):
            return self.request("GET", "/readyz")[0] == 200
