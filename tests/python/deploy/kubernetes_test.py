"""The Helm chart on a real control plane, with the image's real programs."""

import base64
import contextlib
import importlib.util
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml
from support.dockerfile import Image
from support.fault_points import FaultPoints
from kubernetes_control_plane import ETCD, ControlPlane, inside
from kubernetes_node import Files, Nodes
from support.preloaded_guest import guest_torch_python
from support.private_network import Network
from support.s3_server import ACCESS_KEY, SECRET_KEY, Minio
from support.waiting import TIMEOUT, wait_until

import paramo

DEPLOY = Path(os.environ["PARAMO_SOURCE"]) / "deploy"
CHART = DEPLOY / "helm/paramo"
EXAMPLE = DEPLOY / "helm/example"
JOB = {
    "job": "clicks", "workers": 2, "epochs": 5,
    "data": {"format": "libsvm", "file": "/data/train", "global_batch": 64},
    "model": {"kind": "deepfm", "dim": 4, "hidden": [8]},
    "optimizer": {"rule": "adagrad", "lr": 0.1},
}
DATA = {"volumes": [{"name": "data", "configMap": {"name": "data"}}],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
# For the tests in which no server stops.
ONE_SERVER = {
    "shards": 2, "replicationFactor": 1, "server": {"replicas": 1},
    "coordinator": {"flags": {"failure-timeout": "60s",
                              "heartbeat-interval": "500ms",
                              "worker-lease": "3s"}}}
ROLE = {"eks.amazonaws.com/role-arn": "arn:aws:iam::111122223333:role/paramo"}

# Pushes to every shard until its input ends. It exits with an error if a
# request fails, or if a push is lost or applied twice.
COUNTER = """
import select, sys, numpy, paramo
with paramo.connect(timeout=60) as cluster:
    table = cluster.table("counter", dim=1, rule=paramo.SGD(lr=1))
    keys, count, last = numpy.arange(64), 0, False
    while not last:
        last = select.select([sys.stdin], [], [], 0.1)[0]
        table.push(keys, -numpy.ones((64, 1), numpy.float32))
        count += 1
        assert (table.pull(keys) == count).all()
        if count == 1:
            print("started", flush=True)
"""

PUBLISHER = """
import json, paramo
with paramo.connect(timeout=60) as cluster:
    cluster.table("items", dim=1).assign(range(64), [[i] for i in range(64)])
    entries = {"items": {"placement": "table", "table": "items"}}
    manifest = json.dumps({"format": 1, "origin": "shop", "entries": entries})
    records = paramo.Records(cluster, "shop.model")
    records.commit({"manifest": manifest.encode()})
    print("started", flush=True)
"""

# Looks up the keys of every shard until its input ends.
READER = """
import os, select, sys, numpy, paramo
with paramo.Replicas(os.environ["REPLICAS"], deadline=60) as replicas:
    keys, count, last = numpy.arange(64), 0, False
    while not last:
        last = select.select([sys.stdin], [], [], 0.02)[0]
        assert (replicas.lookup({"items": keys}).rows["items"].T == keys).all()
        if (count := count + 1) == 1:
            print("started", flush=True)
"""

# Runs a program that pauses after each epoch, when it prints. A worker would
# otherwise train at full speed while it waits for the next event of the test.
PACED = """
import gc, os, runpy, sys, time
gc.set_threshold(1_000_000)  # Collections slow down the import of PyTorch.
def print_and_pause(text):
    print(text, flush=True)
    time.sleep(2 if "ended" in text else 0)
sys.argv.pop(0)
sys.path[0] = os.path.dirname(sys.argv[0])
runpy.run_path(sys.argv[0], {"print": print_and_pause}, "__main__")
"""

# Evaluates the served version of deploy/helm/example/train.py.
SCORER = """
import os, runpy, paramo.torch
example = runpy.run_path(os.environ["PROGRAM"])
model = example["Recommender"]()
with paramo.torch.attach(model, "shop", replicas=os.environ["REPLICAS"]):
    assert example["evaluate"](model) > 0.9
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
        pool = stack.enter_context(ThreadPoolExecutor())
        image = pool.submit(Image, folder)
        network = Network(folder, stack)
        with open(folder / "resolv.conf", "a") as resolver:
            resolver.write("options ndots:5\n")
        stack.enter_context(inside(network.add_host(ETCD.split(":")[0])))
        api = stack.enter_context(contextlib.closing(ControlPlane(network)))
        for name in ("a1", "a2", "b1"):
            api.call("POST", "nodes", {
                "metadata": {"name": name, "labels": {
                    "kubernetes.io/hostname": name,
                    "topology.kubernetes.io/zone": name[0]}},
                "status": {"capacity": {"cpu": 64, "memory": "256Gi",
                                        "ephemeral-storage": "1Ti",
                                        "pods": 100}}})
        api.call("POST", "/apis/storage.k8s.io/v1/storageclasses", {
            "metadata": {"name": "local", "annotations": {
                "storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": "kubernetes.io/no-provisioner",
            "allowVolumeExpansion": True})
        for mode in ["ReadWriteOnce"] * 24 + ["ReadWriteMany"] * 4:
            api.call("POST", "persistentvolumes", {
                "metadata": {"generateName": "volume-"},
                "spec": {"capacity": {"storage": "20Gi"}, "accessModes": [mode],
                         "storageClassName": "local",
                         "hostPath": {"path": "/unused"}}})
        yield Nodes(api, network, image.result().rootfs)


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
        # The API server rejects unknown fields too, and does so faster.
        return self.api.helm(
            "upgrade", "--install", "--reuse-values", "paramo", CHART,
            "--disable-openapi-validation",
            "--namespace", self.namespace, "--values", "-",
            input=json.dumps(values))

    def apply(self, **values):
        result = self.helm(**values)
        # The API server reports Pod Security violations as warnings.
        assert (result.returncode, result.stderr) == (0, "")

    def upgrade(self, **values):
        self.apply(**values)
        self.run_until(self.is_rolled_out)

    def helm_with_hook(self, **values):
        """Runs the pods while Helm waits for its hook."""
        with ThreadPoolExecutor() as pool:
            result = pool.submit(self.helm, **values)
            self.run_until(result.done)
        return result.result()

    def run_until(self, condition):
        def step():
            time.sleep(0.3)  # Limits the load of polling.
            self.nodes.sync(self.namespace)
            return condition()
        return wait_until(step)

    def items(self, group, kind):
        return self.api.get(f"/apis/{group}/v1/{self.path}/{kind}")["items"]

    def set(self, component):
        return self.api.get(self._set_path(component))

    def orphan(self, component):
        """Like `kubectl delete statefulset --cascade=orphan`."""
        path = self._set_path(component)
        self.api.call("DELETE", path, {"propagationPolicy": "Orphan"})
        wait_until(lambda: self.api.request("GET", path)[0] == 404)

    def _set_path(self, component):
        return f"/apis/apps/v1/{self.path}/statefulsets/paramo-{component}"

    def is_rolled_out(self):
        if any(not pod.ready and pod.spec["restartPolicy"] == "Always"
               for pod in self.pods()):
            return False  # This spares the API server two lists.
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

    def await_training(self, total=0):
        """Waits for further steps, and for `total` examples since the start."""
        def examples():
            return sum(job["examples"] for job in self.paramo("job list"))
        goal = max(examples() + 256, total)
        self.run_until(lambda: examples() > goal)

    def await_workers(self):
        self.run_until(lambda: "completionTime"
                       in self.items("batch", "jobs")[0]["status"])
        assert len(self.pods("worker")) == 2
        [job] = self.paramo("job list")
        assert job["metric"] > 0.99  # The first feature determines the label.

    @contextlib.contextmanager
    def checked_client(self, script=COUNTER, *variables):
        python = guest_torch_python() if "torch" in script else [sys.executable]
        [admin] = self.pods("admin")
        client = admin.host.start(
            "env", f"PARAMO_ADDRESS={admin.env['PARAMO_ADDRESS']}",
            f"PARAMO_TLS_DIR={admin.volumes.get('tls', '')}", *variables,
            *python, "-c", script, stdin=subprocess.PIPE,
            stdout=subprocess.PIPE)
        assert client.stdout.readline() == b"started\n"
        yield
        client.communicate(timeout=TIMEOUT)
        assert client.returncode == 0


@pytest.fixture
def release(nodes):
    release = Release(nodes)
    yield release
    for pod in release.api.get(f"{release.path}/pods")["items"]:
        if "nodeName" not in pod["spec"]:
            print(f"--- {pod['metadata']['name']} has no node\n{pod['status']}")
    for pod in release.pods(deleted=True) + release.pods():
        pod.process.kill()
        print(f"--- {pod.name} at {pod.ip}\n{pod.log.read_text()[-2000:]}")
        pod.host.run("ip", "link", "delete", "eth0")


def test_training_continues_through_a_rolling_restart(release):
    release.create("persistentvolumeclaims", "backups", spec={
        "accessModes": ["ReadWriteMany"],
        "resources": {"requests": {"storage": "1Gi"}}})
    release.upgrade(
        shards=4, snapshots={"claim": "backups", "every": "never"},
        server={"antiAffinity": "required"},
        worker={"job": JOB | {"epochs": 1000000},
                "flags": {"slow-factor": 1000}, **DATA})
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
        release.await_training(total=2048)

    assert [pod.process.poll() for pod in old] == [0] * 4
    servers = release.servers()
    for pod in release.pods("server"):
        assert servers[pod.name]["server"] == ids[pod.name]
        assert servers[pod.name]["address"] == f"{pod.ip}:7701"
    release.paramo("job stop clicks")
    release.await_workers()

    # A schedule that began before the first table would wait for a minute.
    release.upgrade(snapshots={"every": "1h"})
    release.run_until(lambda: release.paramo("snapshot list --from /snapshots"))
    release.upgrade(snapshots={"every": "never"})
    assert release.paramo("snapshot schedules") == []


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

        refusal = release.helm_with_hook(server={"replicas": 2})
        assert "paramo-servers-are-drained failed" in refusal.stderr
        [hook] = release.pods("servers-are-drained")
        assert "paramo server drain paramo-server-2" in hook.log.read_text()
        assert release.set("server")["spec"]["replicas"] == 3

        # The documented steps for growing volumes, combined with scaling in.
        release.paramo("server drain paramo-server-2")
        kept = release.pods("server-0") + release.pods("server-1")
        for pod in kept:
            release.api.call(
                "PATCH",
                f"{release.path}/persistentvolumeclaims/data-{pod.name}",
                {"spec": {"resources": {"requests": {"storage": "50Gi"}}}})
        release.orphan("server")
        result = release.helm_with_hook(
            server={"replicas": 2, "storage": {"size": "50Gi"}})
        assert result.returncode == 0, result.stderr
        release.run_until(lambda: release.is_rolled_out()
                          and not release.pods("server-2"))
    assert set(release.pods("server-")) == set(kept)
    [claim] = release.set("server")["spec"]["volumeClaimTemplates"]
    assert claim["spec"]["resources"]["requests"] == {"storage": "50Gi"}
    assert [s["replicas"] for s in release.servers().values()] == [4, 4]
    assert not release.pods("coordinator", deleted=True)


def test_coordinators_on_etcd_and_workers_that_connect_to_each_other(release):
    password = "a test password"
    release.create("secrets", "login", stringData={"password": password})
    release.upgrade(
        shards=2, server={"replicas": 2}, dashboard={"passwordSecret": "login"},
        coordinator={"replicas": 2, "etcd": {"endpoints": [ETCD]},
                     "flags": {"insecure-etcd": True}},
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


def test_sharded_replicas_serve_through_a_rolling_restart(release):
    release.create("persistentvolumeclaims", "store", spec={
        "accessModes": ["ReadWriteMany"],
        "resources": {"requests": {"storage": "1Gi"}}})
    release.upgrade(**ONE_SERVER,
                    snapshots={"claim": "store", "every": "never"})
    with release.checked_client(PUBLISHER):
        release.paramo("model publish shop --store /snapshots")
        release.paramo("model promote shop 1")
    release.upgrade(
        serving={"shop": {"shards": 2, "flags": {"drain-time": "100ms"}}})
    old = release.pods("serve-shop")
    address = old[0].get("configmaps/paramo-serve-shop")["data"]["address"]
    with release.checked_client(READER, f"REPLICAS={address}"):
        release.upgrade(serving={"shop": {"podAnnotations": {"revision": "2"}}})
    assert [pod.process.poll() for pod in old] == [0] * 4

    refusal = release.helm(serving={"shop": {"shards": 4}})
    assert "has model shop in 2 shards" in refusal.stderr
    release.apply(serving={"shop": {"copies": 0}})
    assert len(release.items("apps", "statefulsets")) == 2


def test_a_day_survives_a_kill_and_a_refused_day_is_not_retried(release):
    def await_end():
        """Returns the condition with which the Job ends."""
        def ends():
            [job] = release.items("batch", "jobs")
            return [x for x in job["status"].get("conditions", [])
                    if x["type"] in ("Complete", "Failed")]
        return release.run_until(ends)[0]

    def rows(period):
        return "".join(f"{i % period == 0:d} {1 + i % 20}:1\n"
                       for i in range(1024))

    release.nodes.expected_exits[release.namespace] = (-signal.SIGKILL, 4)
    release.create("configmaps", "days",
                   data={"good": rows(2), "few-clicks": rows(50)})
    release.create("persistentvolumeclaims", "store", spec={
        "accessModes": ["ReadWriteMany"],
        "resources": {"requests": {"storage": "1Gi"}}})
    release.upgrade(**ONE_SERVER,
                    snapshots={"claim": "store", "every": "never"})
    faults = FaultPoints(release.pods("admin")[0].volumes["snapshots"] / "held")
    with faults.hold("worker.push.before", allowed=9) as hold:
        (faults.directory / "worker.push.before").chmod(0o666)
        release.apply(worker=DATA | {
            "job": JOB | {"release": {"store": "/snapshots"},
                          "data": JOB["data"] | {"file": "/data/good"}},
            "volumes": [{"name": "data", "configMap": {"name": "days"}}],
            "env": [{"name": "PARAMO_FAULT_DIR", "value": "/snapshots/held"}]})
        release.run_until(lambda: hold.held)
        hold.kill()
        release.run_until(lambda: len(release.pods("worker")) == 3)
    assert await_end()["type"] == "Complete"
    [run] = release.paramo("history clicks")
    [version] = release.paramo("model versions clicks")
    assert version["aliases"] == ["production"]
    assert run["examples"] == 5 * version["metrics"]["train_examples"]

    release.apply(worker={"job": {"data": {"file": "/data/few-clicks"}}})
    assert "exit code 4" in await_end()["message"]
    assert "share of positives" in str(release.paramo("history clicks"))
    versions = release.paramo("model versions clicks")
    assert [x["aliases"] for x in versions] == [["production"], []]


@pytest.fixture
def example(release, tmp_path):
    """The example's values, with a bucket and this Python as its image."""
    if not (shutil.which("minio") and importlib.util.find_spec("torch")):
        pytest.skip("MinIO or torch is not installed")
    root = tmp_path / "image"
    package = Path(paramo.__file__).parent
    shutil.copytree(package, root / "app/paramo")
    shutil.copy(EXAMPLE / "train.py", root / "app")
    system = ["/usr", "/lib", "/lib64", "/etc/alternatives", "/etc/ld.so.cache"]
    borrowed = {path: path for path in system if os.path.exists(path)}
    # A preloaded Python looks for the rest of the package at its first path.
    borrowed[str(package)] = str(root / "app/paramo")
    release.nodes.images["shop"] = Files(
        root, borrowed | {sys.prefix: sys.prefix}, f"{sys.prefix}/bin",
        preloaded=True)

    minio = Minio(tmp_path, host=ETCD.split(":")[0])
    try:
        minio.start()
        minio.request("PUT", "/models")
        release.create("secrets", "s3", stringData={
            "AWS_ENDPOINT_URL": f"http://{minio.address}",
            "AWS_ACCESS_KEY_ID": ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY})
        yield yaml.safe_load((EXAMPLE / "values.yaml").read_text())
    finally:
        minio.kill()


def test_pytorch_workers_come_and_go_and_their_model_is_served(
        release, example):
    def steps(pod):
        """Returns the first step, and the last step of each epoch."""
        return [*map(int, re.findall(r"(?:starting|ended) at step (\d+)",
                                     pod.log.read_text()))]

    def both_train():
        workers = release.pods("worker")
        return sum(len(steps(pod)) > 2 for pod in workers) == 2 and workers

    def job_status():
        return release.items("batch", "jobs")[0]["status"]

    command = example["worker"]["command"]
    command = [command[0], "-c", PACED, *command[1:]]
    example["worker"]["command"] = [*command, "--epochs=1000000"]
    release.apply(**ONE_SERVER, **example)
    victim, survivor = release.run_until(both_train)
    release.api.call("DELETE", f"{release.path}/pods/{victim.name}")
    release.run_until(lambda: victim.deleted)
    _, replacement = release.run_until(both_train)
    assert steps(replacement)[0] >= steps(victim)[-1]
    assert "failed" not in job_status()
    launch = release.items("batch", "jobs")[0]["metadata"]["uid"]
    assert {x.env["PARAMO_LAUNCH"] for x in (victim, replacement)} == {launch}

    release.apply(worker={"replicas": 0})
    release.run_until(lambda: not release.pods("worker"))
    for pod in (victim, survivor, replacement):
        assert pod.process.returncode == 143
    assert not any(pod.ready for pod in release.pods("serve-shop"))

    # This worker also shows that PyTorch can be imported in the container.
    release.nodes.images["shop"].preloaded = False
    # A worker that resumes has the step of the save at SIGTERM.
    epochs = len(steps(survivor)) + 1
    release.apply(
        worker={"replicas": 1, "command": [*command, f"--epochs={epochs}"]})
    release.run_until(lambda: "completionTime" in job_status())
    [last] = release.pods("worker")
    assert steps(last)[0] >= steps(survivor)[-1]
    assert "promoted version 1" in last.log.read_text()

    release.run_until(release.is_rolled_out)
    address = last.get("configmaps/paramo-serve-shop")["data"]["address"]
    with release.checked_client(SCORER, f"REPLICAS={address}",
                                f"PROGRAM={EXAMPLE}/train.py"):
        assert len(release.pods("serve-shop")) == 2


def test_gpu_workers_and_optional_fields_are_admitted(release):
    peers = [{"ipBlock": {"cidr": "198.51.100.0/24"}}]
    release.apply(
        image={"pullSecrets": ["registry"]},
        server={"storage": {"className": "fast"}},
        serviceAccount={"create": True, "annotations": ROLE},
        snapshots={"url": "s3://bucket/a", "credentialsSecret": "s3"},
        coordinator={"etcd": {"endpoints": ["etcd:2379"], "caSecret": "ca",
                              "clientSecret": "client", "user": "paramo",
                              "passwordSecret": "login"}},
        networkPolicy={"clients": peers, "metrics": peers, "dashboard": peers},
        worker={"job": JOB, "gpus": 2, "nodeSelector": {"pool": "gpu"},
                "tolerations": [{"operator": "Exists"}]})

    def pods():
        return release.api.get(f"{release.path}/pods")["items"]
    wait_until(lambda: len(pods()) == 7, period=0.3)
    [worker] = pods()[-1]["spec"]["containers"]
    assert worker["image"].endswith("-cuda")
    assert worker["resources"]["limits"] == {"nvidia.com/gpu": "2"}
    assert "--device=cuda:0,1" in worker["args"]
    assert "envFrom" not in worker
    assert [pod["spec"]["serviceAccountName"] for pod in pods()] == (
        ["paramo"] * 5 + ["default"] * 2)
    account = release.api.get(f"{release.path}/serviceaccounts/paramo")
    assert ROLE.items() <= account["metadata"]["annotations"].items()
    # A rule without peers would admit everyone.
    [policy] = release.items("networking.k8s.io", "networkpolicies")
    assert [len(r["from"]) for r in policy["spec"]["ingress"]] == [1, 2, 1, 1]


def test_only_a_resize_that_restarts_no_replica_is_admitted(release):
    release.apply(**ONE_SERVER, snapshots={"url": "s3://bucket/a"},
                  serving={"shop": {"copies": 1}})

    def resize(pod, container, **resources):
        containers = [{"name": container, "resources": resources}]
        return release.api.request(
            "PATCH", f"{release.path}/pods/paramo-{pod}-0/resize?dryRun=All",
            {"spec": {"containers": containers}})

    more = {"memory": "3Gi"}
    for pod in ("server", "server"), ("serve-shop", "serve"):
        # The pod and the policy both take a moment to appear.
        wait_until(lambda pod=pod: b"one pod at a time"
                   in resize(*pod, limits=more)[1], period=0.3)
        assert b"one pod at a time" in resize(
            *pod, requests={"memory": "1Gi"})[1]
        assert resize(*pod, requests={"cpu": "2"})[0] == 200
    wait_until(lambda: resize("coordinator", "coordinator",
                              requests=more)[0] == 200, period=0.3)

    release.apply(allowMemoryResize=True)
    wait_until(lambda: resize("server", "server", limits=more)[0] == 200,
               period=0.3)


def test_harmful_upgrades_are_refused_before_any_change(release):
    release.apply(replicationFactor=3,
                  server={"replicas": 6, "storage": {"size": "1.5Gi"}})
    unsafe = {"replicationFactor": 2, "server": {"replicas": 4},
              "tls": {"enabled": False}}

    def assert_refused(messages, **values):
        error = release.helm(image={"tag": "next"}, **values).stderr
        for message in ["nothing was changed", *messages]:
            assert message in error

    assert_refused(
        ["would fall from 3 to 2", "would turn TLS off", "forceRevision=2",
         "would remove paramo-server-4 paramo-server-5"], **unsafe)
    assert_refused(
        ["that the coordinator chose", "between a volume and etcd",
         "patch pvc data-paramo-server-N", "className cannot change"],
        forceRevision=2, shards=8,
        server={"storage": {"size": "2Gi", "className": "fast"}},
        coordinator={"etcd": {"endpoints": [ETCD]},
                     "flags": {"insecure-etcd": True}})
    assert_refused(["volumes do not shrink", "would delete the CA"],
                   coordinator={"storage": {"size": "1000M"}},
                   tls={"source": "external"})
    release.api.call("DELETE", f"{release.path}/secrets/paramo-tls-ca")
    assert_refused(["would create a new CA"])
    assert {item["metadata"]["generation"]
            for kind in ("statefulsets", "deployments")
            for item in release.items("apps", kind)} == {1}

    # Forcing holds for one revision.
    release.apply(forceRevision=2, **unsafe)
    assert release.set("server")["spec"]["replicas"] == 4
    assert_refused(["would turn TLS on"], tls={"enabled": True})


def test_an_upgrade_without_shards_keeps_their_number(release: Release) -> None:
    release.apply(shards=8)
    release.apply(shards=0)
    assert "shards cannot change from 8" in release.helm(shards=16).stderr
    release.apply(shards=8)


def test_a_rollback_works_once_a_recreated_job_is_deleted(release):
    def delete_job():
        [job] = release.items("batch", "jobs")
        release.api.call(
            "DELETE",
            f"/apis/batch/v1/{release.path}/jobs/{job['metadata']['name']}",
            {"propagationPolicy": "Background"})

    release.apply(worker={"job": JOB}, image={"tag": "first"})
    delete_job()
    release.apply(image={"tag": "second"})
    delete_job()
    result = release.api.helm("rollback", "paramo", "1", "--namespace",
                              release.namespace)
    assert result.returncode == 0, result.stderr
    [job] = release.items("batch", "jobs")
    [worker] = job["spec"]["template"]["spec"]["containers"]
    assert worker["image"] == "paramo:first"


def test_a_deployment_replaces_evicted_workers_at_once(release):
    def workers():
        return {pod["metadata"]["name"] for pod in release.api.get(
            f"{release.path}/pods?labelSelector="
            "app.kubernetes.io/component=worker")["items"]
            if "deletionTimestamp" not in pod["metadata"]}

    release.apply(worker={"kind": "Deployment", "image": "shop:1",
                          "command": ["train"]})
    # A Job would wait ten minutes after the seventh eviction.
    for _ in range(8):
        [name] = wait_until(workers)
        release.api.call("POST", f"{release.path}/pods/{name}/eviction", {
            "apiVersion": "policy/v1", "kind": "Eviction",
            "metadata": {"name": name}})

    # An upgrade changes neither the pods nor their PARAMO_LAUNCH.
    release.apply(image={"tag": "next"})
    _, deployment = release.items("apps", "deployments")
    assert deployment["metadata"]["generation"] == 1
