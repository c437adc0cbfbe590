"""The Helm chart on a real control plane, with the image's real programs."""

import base64
import contextlib
import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest
import yaml
from kubernetes_control_plane import ETCD, ControlPlane, inside
from kubernetes_node import Nodes
from private_network import Network, wait_until

from paramo.local import binary

DEPLOY = Path(os.environ["PARAMO_SOURCE"]) / "deploy"
CHART = DEPLOY / "helm/paramo"
JOB = {
    "version": 1, "job": "clicks", "workers": 2, "epochs": 5,
    "data": {"format": "libsvm", "file": "/data/train", "global_batch": 64},
    "model": {"kind": "deepfm", "dim": 4, "hidden": [8]},
    "optimizer": {"rule": "adagrad", "lr": 0.1},
}
DATA = {"volumes": [{"name": "data", "configMap": {"name": "data"}}],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}]}

# Pushes to every shard until its input ends. It exits with an error if a
# request fails, or if a push is lost or applied twice.
COUNTER = """
import select, sys, numpy, paramo
with paramo.connect(timeout=60) as cluster:
    table = cluster.table("counter", dim=1, rule=paramo.SGD(lr=1))
    keys, count, last = numpy.arange(64), 0, False
    while not last:
        last = select.select([sys.stdin], [], [], 0.02)[0]
        table.push(keys, -numpy.ones((64, 1), numpy.float32))
        count += 1
        assert (table.pull(keys) == count).all()
        if count == 1:
            print("started", flush=True)
"""

for tool in ("helm", "kube-apiserver", "etcd", "dnsmasq", "busybox"):
    if not shutil.which(tool):
        pytest.skip(f"{tool} is not installed", allow_module_level=True)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    """Three nodes in two zones."""
    if subprocess.call(["unshare", "--net", "--mount", "true"]) != 0:
        pytest.skip("creating network namespaces needs root")
    folder = tmp_path_factory.mktemp("kubernetes")
    with contextlib.ExitStack() as stack:
        image = stack.enter_context(subprocess.Popen(
            [DEPLOY / "docker/make-rootfs", folder / "rootfs",
             *(binary(f"paramo{suffix}")
               for suffix in ("", "-coordinator", "-server", "-worker"))]))
        network = Network(folder, stack)
        with open(folder / "resolv.conf", "a") as resolver:
            resolver.write("options ndots:5\n")
        stack.enter_context(inside(network.add_host(ETCD.split(":")[0])))
        api = ControlPlane(network)
        for name in ("a1", "a2", "b1"):
            api.call("POST", "nodes", {
                "metadata": {"name": name, "labels": {
                    "kubernetes.io/hostname": name,
                    "topology.kubernetes.io/zone": name[0]}},
                "status": {"capacity": {"cpu": 64, "memory": "256Gi",
                                        "pods": 100}}})
        for mode in ["ReadWriteOnce"] * 12 + ["ReadWriteMany"]:
            api.call("POST", "persistentvolumes", {
                "metadata": {"generateName": "volume-"},
                "spec": {"capacity": {"storage": "20Gi"}, "accessModes": [mode],
                         "hostPath": {"path": "/unused"}}})
        assert image.wait() == 0
        yield Nodes(api, network, folder / "rootfs")


class Release:
    """The release `paramo` in a new namespace that enforces `restricted`."""

    def __init__(self, nodes):
        self.nodes, self.api = nodes, nodes.api
        self.namespace = self.api.call("POST", "namespaces", {"metadata": {
            "generateName": "test-",
            "labels": {"pod-security.kubernetes.io/enforce": "restricted"},
        }})["metadata"]["name"]
        self.path = f"namespaces/{self.namespace}"
        self.create("configmaps", "data", data={"train": "".join(
            f"{i % 2} {1 + i % 20}:1 {30 + i % 97}:1\n" for i in range(1024))})

    def create(self, kind, name, **fields):
        self.api.call("POST", f"{self.path}/{kind}",
                      {"metadata": {"name": name}, **fields})

    def helm(self, **values):
        return self.api.helm(
            "upgrade", "--install", "--reuse-values", "paramo", CHART,
            "--namespace", self.namespace, "--values", "-",
            input=json.dumps(values))

    def apply(self, **values):
        result = self.helm(**values)
        # The API server reports Pod Security violations as warnings.
        assert (result.returncode, result.stderr) == (0, "")

    def upgrade(self, **values):
        self.apply(**values)
        self.run_until(self.is_rolled_out)

    def run_until(self, condition):
        def step():
            time.sleep(0.15)  # Limits the load of polling.
            self.nodes.sync(self.namespace)
            return condition()
        return wait_until(step, 180)

    def items(self, group, kind):
        return self.api.get(f"/apis/{group}/v1/{self.path}/{kind}")["items"]

    def is_rolled_out(self):
        return all(
            item["status"].get("observedGeneration")
            == item["metadata"]["generation"]
            and all(item["status"].get(key) == item["spec"]["replicas"]
                    for key in ("replicas", "updatedReplicas", "readyReplicas"))
            for kind in ("statefulsets", "deployments")
            for item in self.items("apps", kind))

    def pods(self, prefix="", deleted=False):
        return [pod for pod in self.nodes.pods.values()
                if pod.namespace == self.namespace and pod.deleted == deleted
                and pod.name.startswith(f"paramo-{prefix}")]

    def replace(self, pod):
        self.api.call("DELETE", f"{self.path}/pods/{pod.name}")
        self.run_until(lambda: pod.deleted and any(
            new.name == pod.name and new.ready for new in self.pods()))

    def paramo(self, command):
        output = self.pods("admin")[0].exec("paramo", *command.split(),
                                            "--output=json")
        assert output is not None, command
        return json.loads(output)

    def servers(self):
        return {server["name"]: server for server in self.paramo("server list")
                if server["status"] == "up"}

    def await_training(self):
        def examples():
            return sum(job["examples"] for job in self.paramo("job list"))
        before = examples()
        self.run_until(lambda: examples() > before + 1024)

    def await_workers(self):
        self.run_until(lambda: "completionTime"
                       in self.items("batch", "jobs")[0]["status"])
        assert len(self.pods("worker")) == 2
        [job] = self.paramo("job list")
        assert job["metric"] > 0.99  # The first feature determines the label.

    @contextlib.contextmanager
    def checked_client(self):
        [admin] = self.pods("admin")
        client = admin.host.start(
            "env", f"PARAMO_ADDRESS={admin.env['PARAMO_ADDRESS']}",
            f"PARAMO_TLS_DIR={admin.volumes.get('tls', '')}", sys.executable,
            "-c", COUNTER, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert client.stdout.readline() == b"started\n"
        yield
        client.communicate(timeout=120)
        assert client.returncode == 0


@pytest.fixture
def release(nodes):
    release = Release(nodes)
    yield release
    for pod in release.pods(deleted=True) + release.pods():
        pod.process.kill()
        print(f"--- {pod.name} at {pod.ip}\n{pod.log.read_text()[-2000:]}")
        pod.host.run("ip", "link", "delete", "eth0")


def test_training_continues_through_a_rolling_restart(release):
    release.create("persistentvolumeclaims", "backups", spec={
        "accessModes": ["ReadWriteMany"],
        "resources": {"requests": {"storage": "1Gi"}}})
    release.upgrade(
        shards=4, snapshots={"claim": "backups"},
        server={"antiAffinity": "required"},
        worker={"job": JOB | {"epochs": 1000000},
                "flags": {"slow-factor": 50}, **DATA})
    assert sorted(s["zone"] for s in release.servers().values()) == list("aab")
    release.run_until(lambda: all(
        budget["status"]["disruptionsAllowed"] == 1
        for budget in release.items("policy", "poddisruptionbudgets")))
    release.await_training()
    old = release.pods("server") + release.pods("coordinator")
    ids = {name: server["server"] for name, server in release.servers().items()}

    with release.checked_client():
        # Like a new image, this restarts both StatefulSets at once.
        changed = {"podAnnotations": {"revision": "2"}}
        release.upgrade(server=changed, coordinator=changed)
        release.await_training()

    assert [pod.process.poll() for pod in old] == [0] * 4
    servers = release.servers()
    for pod in release.pods("server"):
        assert servers[pod.name]["server"] == ids[pod.name]
        assert servers[pod.name]["address"] == f"{pod.ip}:7701"
    release.paramo("job stop clicks")
    release.await_workers()

    release.run_until(lambda: release.paramo("snapshot list --from /snapshots"))
    release.upgrade(snapshots={"every": "never"})
    assert release.paramo("snapshot schedules") == []
    assert "shards cannot change from 4" in release.helm(shards=8).stderr


def test_scaling_and_a_lost_volume_lose_no_push(release):
    release.upgrade(shards=4, tls={"enabled": False},
                    server={"replicas": 2, "zoneFrom": "node"},
                    coordinator={"flags": {"balance-after": "100ms"}})
    with release.checked_client():
        release.upgrade(server={"replicas": 3})
        release.run_until(
            lambda: release.servers()["paramo-server-2"]["shards"])

        release.api.call("DELETE", f"{release.path}/persistentvolumeclaims/"
                                   "data-paramo-server-0")
        release.replace(*release.pods("server-0"))
        assert release.servers()["paramo-server-0"]["server"] == 4

        release.paramo("server drain paramo-server-2")
        release.upgrade(server={"replicas": 2})
    assert [s["replicas"] for s in release.servers().values()] == [4, 4]
    assert not release.pods("coordinator", deleted=True)


def test_coordinators_on_etcd_and_workers_that_connect_to_each_other(release):
    password = "a test password"
    release.create("secrets", "login", stringData={"password": password})
    release.upgrade(
        shards=2, server={"replicas": 2}, dashboard={"passwordSecret": "login"},
        coordinator={"replicas": 2, "etcd": {"endpoints": [ETCD]}},
        worker={"job": JOB | {"strategy": "hybrid"}, **DATA})
    release.await_workers()
    login = "Basic " + base64.b64encode(f"me:{password}".encode()).decode()
    with release.checked_client():
        for pod in release.pods("coordinator"):
            assert pod.http_status("dashboard", "/") == 401
            assert pod.http_status("dashboard", "/",
                                   headers={"Authorization": login}) == 200
            release.replace(pod)
            assert len(release.servers()) == 2

    # A new image does not run the finished job again.
    [before] = release.items("batch", "jobs")
    release.apply(image={"tag": "next"})
    [after] = release.items("batch", "jobs")
    assert after["metadata"]["uid"] == before["metadata"]["uid"]

    # Neither does a worker that starts after the end.
    release.apply(worker={"backoffLimit": 1})
    release.run_until(lambda: any("job clicks has ended" in pod.log.read_text()
                                  for pod in release.pods("worker")))


def test_gpu_workers_and_optional_fields_are_admitted(release):
    peers = [{"ipBlock": {"cidr": "198.51.100.0/24"}}]
    release.apply(
        image={"pullSecrets": ["registry"]},
        server={"storage": {"className": "fast"}},
        snapshots={"url": "s3://bucket/a", "credentialsSecret": "s3"},
        coordinator={"etcd": {"endpoints": ["etcd:2379"], "caSecret": "ca",
                              "clientSecret": "client", "user": "paramo",
                              "passwordSecret": "login"}},
        networkPolicy={"clients": peers, "metrics": peers, "dashboard": peers},
        worker={"job": JOB, "gpus": 2, "nodeSelector": {"pool": "gpu"},
                "tolerations": [{"operator": "Exists"}]})

    def pods():
        return release.api.get(f"{release.path}/pods")["items"]
    wait_until(lambda: len(pods()) == 7)
    [worker] = pods()[-1]["spec"]["containers"]
    assert worker["image"].endswith("-cuda")
    assert worker["resources"]["limits"] == {"nvidia.com/gpu": "2"}
    assert "--device=cuda:0,1" in worker["args"]
    assert "envFrom" not in worker
    # A rule without peers would admit everyone.
    [policy] = release.items("networking.k8s.io", "networkpolicies")
    assert [len(r["from"]) for r in policy["spec"]["ingress"]] == [1, 2, 1, 1]


def render(settings):
    return subprocess.run(["helm", "template", "ads", CHART, "--set", settings],
                          text=True, capture_output=True)


def test_operators_get_their_custom_resources():
    result = render("tls.source=cert-manager,tls.issuerRef.name=ca,"
                    "monitoring.enabled=true,networkPolicy.enabled=false")
    specs = {(item["kind"], item["metadata"]["name"]): item.get("spec")
             for item in yaml.safe_load_all(result.stdout)}
    assert not any(kind == "Secret" for kind, _ in specs)
    node = specs["Certificate", "ads-paramo-tls-node"]
    assert (node["commonName"], node["dnsNames"]) == ("node", ["paramo-node"])
    assert specs["PrometheusRule", "ads-paramo"] == yaml.safe_load(
        (CHART / "files/alerts.yaml").read_text())


@pytest.mark.parametrize("settings, message", [
    ("server.replica=3", "replica"),
    ("shards=48", "shards"),
    ("snapshots.every=hourly", "every"),
    ("server.replicas=1", "must not exceed server.replicas"),
    ("coordinator.replicas=2", "need coordinator.etcd.endpoints"),
    ("snapshots.url=s3://a,snapshots.claim=b", "only one of"),
    ("tls.source=cert-manager", "needs tls.issuerRef.name"),
    ("worker.job.epochs=1", "worker.job.workers is required"),
])
def test_invalid_values_are_refused(settings, message):
    result = render(settings)
    assert result.returncode != 0 and message in result.stderr


def test_the_chart_has_the_version_of_the_programs():
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    output = subprocess.check_output([binary("paramo"), "version"], text=True)
    assert output.split()[1] == chart["appVersion"]
