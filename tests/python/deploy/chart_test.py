"""What the Helm chart renders, without a cluster."""

import functools
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from support.processes import THRIFTY_GO
from support.waiting import TIMEOUT

from paramo.local import binary

CHART = Path(os.environ["PARAMO_SOURCE"]) / "deploy/helm/paramo"
DIGEST = "sha256:" + "ab" * 32
LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)

if not shutil.which("helm"):
    pytest.skip("helm is not installed", allow_module_level=True)


@functools.cache
def render(settings, values=""):
    return subprocess.run(
        ["helm", "template", "ads", CHART, "--set", settings, "--values", "-"],
        input=values, text=True, capture_output=True,
        env=os.environ | THRIFTY_GO | {"GOGC": "off"})


def test_operators_get_their_custom_resources():
    result = render("tls.source=cert-manager,tls.issuerRef.name=ca,"
                    "monitoring.enabled=true,networkPolicy.enabled=false")
    specs = {(item["kind"], item["metadata"]["name"]): item.get("spec")
             for item in yaml.load_all(result.stdout, LOADER)}
    assert not any(kind == "Secret" for kind, _ in specs)
    node = specs["Certificate", "ads-paramo-tls-node"]
    assert (node["commonName"], node["dnsNames"]) == ("node", ["paramo-node"])
    assert specs["PrometheusRule", "ads-paramo"] == yaml.safe_load(
        (CHART / "files/alerts.yaml").read_text())


def test_grafana_gets_the_dashboard_unchanged():
    result = render("monitoring.grafana.enabled=true")
    [found] = [item for item in yaml.load_all(result.stdout, LOADER)
               if item["metadata"]["name"] == "ads-paramo-grafana"]
    assert found["kind"] == "ConfigMap"
    assert found["metadata"]["labels"]["grafana_dashboard"] == "1"
    assert found["data"] == {
        "paramo.json": (CHART / "files/grafana.json").read_text()}


def rendered(settings, kind, values=""):
    result = render(settings, values)
    assert result.returncode == 0, result.stderr
    return {item["metadata"]["name"].removeprefix("ads-paramo"): item["spec"]
            for item in yaml.load_all(result.stdout, LOADER)
            if item["kind"] == kind}


def test_the_coordinator_chooses_shards_and_times_unless_they_are_set() -> None:
    def flags(settings: str) -> dict[str, str]:
        pod = rendered(settings, "StatefulSet")["-coordinator"]["template"]
        return dict(x.split("=") for x in pod["spec"]["containers"][0]["args"])

    chosen = flags("server.replicas=32")
    assert chosen["--shards"] == "0"
    assert not [x for x in chosen if x.endswith(("-timeout", "-grace"))]
    stated = flags("shards=16,coordinator.flags.crash-grace=0s")
    assert (stated["--shards"], stated["--crash-grace"]) == ("16", "0s")


def test_the_disk_limit_and_automatic_recovery_are_off_unless_set():
    def read(settings, component, flag):
        """Returns the value that the real program takes from the arguments."""
        pod = rendered(settings, "StatefulSet")[f"-{component}"]["template"]
        arguments = pod["spec"]["containers"][0]["args"]
        given = [x for x in arguments if x.startswith(f"--{flag}=")]
        shown = subprocess.check_output(
            [binary(f"paramo-{component}"), *given, "--show-config"], text=True)
        lines = map(str.split, shown.splitlines())
        return next(words[1] for words in lines if words[0] == flag)

    recovery = ("coordinator", "recover-after-power-loss")
    assert read("shards=16", "server", "disk-limit") == "unlimited"
    assert read("shards=16", *recovery) == "false"
    settings = "server.diskLimit=1.5Gi,coordinator.recoverAfterPowerLoss=true"
    assert read(settings, "server", "disk-limit") == f"{3 << 29}B"
    assert read(settings, *recovery) == "true"


def test_a_resize_of_the_memory_restarts_servers_and_serving_processes():
    settings = ("snapshots.url=s3://b/p,snapshots.credentialsSecret=s3,"
                "serving.a.resources.limits.memory=9Gi,serving.b.alias=canary")
    sets = rendered(settings, "StatefulSet")
    restart = {"resourceName": "memory", "restartPolicy": "RestartContainer"}
    for name in "-server", "-serve-a":
        [container] = sets[name]["template"]["spec"]["containers"]
        assert restart in container["resizePolicy"]


def test_serving_groups_have_their_own_values_and_the_stores_credentials():
    settings = ("snapshots.url=s3://b/p,snapshots.credentialsSecret=s3,"
                "serving.a.resources.limits.memory=9Gi,serving.b.alias=canary")
    sets = rendered(settings, "StatefulSet")
    [a], [b] = (sets[f"-serve-{group}"]["template"]["spec"]["containers"]
                for group in "ab")
    limits = [x["resources"]["limits"]["memory"] for x in (a, b)]
    assert limits == ["9Gi", "2Gi"]
    assert {"--model=b", "--alias=canary", "--store=s3://b/p"} < set(b["args"])
    assert a["envFrom"] == [{"secretRef": {"name": "s3"}}]
    clients = rendered(settings, "NetworkPolicy")[""]["ingress"][1]
    assert {"port": 7730} in clients["ports"]


def test_a_group_that_scores_has_a_port_for_clients() -> None:
    settings = "snapshots.url=s3://b/p,serving.a.scores=true,serving.b.copies=1"
    sets = rendered(settings, "StatefulSet")
    [serve] = sets["-serve-a"]["template"]["spec"]["containers"]
    assert "--http-listen=0.0.0.0:7740" in serve["args"]
    services = rendered(settings, "Service")
    _, port = services["-serve-a"]["ports"]
    assert {"name": port["targetPort"], "containerPort": 7740} in serve["ports"]
    clients = rendered(settings, "NetworkPolicy")[""]["ingress"][1]
    assert {"port": 7740} in clients["ports"]
    assert "7740" not in str([sets["-serve-b"], services["-serve-b"]])


def test_serving_processes_are_scraped():
    settings = ("snapshots.url=s3://b/p,serving.a.copies=1,"
                "monitoring.enabled=true,networkPolicy.enabled=false")
    monitor = rendered(settings, "PodMonitor")[""]
    pod = rendered(settings, "StatefulSet")["-serve-a"]["template"]
    labels = pod["metadata"]["labels"]
    assert monitor["selector"]["matchLabels"].items() <= labels.items()
    [container] = pod["spec"]["containers"]
    [endpoint] = monitor["podMetricsEndpoints"]
    ports = {x["name"]: x["containerPort"] for x in container["ports"]}
    listen = f"--metrics-listen=0.0.0.0:{ports[endpoint['port']]}"
    assert listen in container["args"]


def test_serving_pods_outlast_a_store_outage_and_allow_drains():
    settings = "snapshots.url=s3://b/p,serving.a.rowFormat=int8"
    pod = rendered(settings, "StatefulSet")["-serve-a"]["template"]["spec"]
    [serve] = pod["containers"]
    assert "--row-format=int8" in serve["args"]
    assert serve["resources"]["requests"]["ephemeral-storage"] == "4Gi"
    assert "/healthz" not in str(serve)
    budgets = rendered(settings, "PodDisruptionBudget")
    assert {name for name, budget in budgets.items()
            if budget.get("unhealthyPodEvictionPolicy")} == {"-serve-a"}


def test_a_small_limit_of_scratch_space_replaces_the_default_request():
    settings = ("snapshots.url=s3://b/p,"
                "serving.a.resources.limits.ephemeral-storage=1Gi")
    pod = rendered(settings, "StatefulSet")["-serve-a"]["template"]["spec"]
    assert pod["containers"][0]["resources"]["requests"] == {"cpu": "500m"}


BUILT_IN = "worker.job.job=j,worker.job.workers=1"
OWN = "worker.image=shop:1,worker.command={train}"


@pytest.mark.parametrize("kind", [BUILT_IN, OWN])
def test_workers_have_their_own_identity_and_grace_period(kind):
    result = render(
        f"{kind},snapshots.credentialsSecret=all,worker.credentialsSecret=data,"
        "worker.serviceAccount.create=true,worker.serviceAccount.annotations.a=b,"
        "worker.terminationGracePeriodSeconds=900")
    items = {item["kind"]: item
             for item in yaml.load_all(result.stdout, LOADER)}
    account = items["ServiceAccount"]["metadata"]
    pod = items["Job"]["spec"]["template"]["spec"]
    assert pod["serviceAccountName"] == account["name"] == "ads-paramo-worker"
    assert account["annotations"] == {"a": "b"}
    assert pod["containers"][0]["envFrom"] == [{"secretRef": {"name": "data"}}]
    assert pod["terminationGracePeriodSeconds"] == 900


def test_a_day_always_starts_has_the_store_and_fails_if_it_is_refused():
    [job] = rendered(
        "worker.job.job=clicks,worker.job.release.store=/snapshots,"
        "snapshots.claim=store", "Job").values()
    pod = job["template"]["spec"]
    [worker] = pod["containers"]
    assert (job["parallelism"], worker["command"]) == (1, ["paramo-worker"])
    mounts = {x["mountPath"]: x for x in worker["volumeMounts"]}
    assert not mounts["/snapshots"].get("readOnly")
    assert mounts["/snapshots"]["name"] in {x["name"] for x in pod["volumes"]}
    assert any(
        x["action"] == "FailJob" and 4 in x["onExitCodes"]["values"]
        for x in job["podFailurePolicy"]["rules"])


@pytest.mark.parametrize("day", ["2027-01-08", "20270108"])
def test_the_run_of_a_built_in_day_is_its_name(day):
    [job] = rendered(
        "worker.job.job=clicks,worker.job.release.store=/snapshots,"
        f"snapshots.claim=store,worker.run={day}", "Job").values()
    [worker] = job["template"]["spec"]["containers"]
    assert f"--day={day}" in worker["args"]


def test_a_day_needs_a_store_that_trainers_may_write():
    day = "worker.job.job=clicks,worker.job.release.store=s3://b/models"
    assert "set snapshots.url or snapshots.claim" in render(day).stderr
    assert rendered(f"{day},coordinator.flags.snapshot-locations=s3://b", "Job")
    assert rendered(f"{day},snapshots.url=s3://b/", "Job")
    for other in "snapshots.claim=store", "snapshots.url=s3://b/model":
        assert "may write only to" in render(f"{day},{other}").stderr


def test_the_example_cache_gets_a_volume():
    [job] = rendered(
        f"{BUILT_IN},worker.cache.size=9Gi,worker.cache.className=ssd",
        "Job").values()
    pod = job["template"]["spec"]
    [worker] = pod["containers"]
    [volume] = (x for x in pod["volumes"] if "ephemeral" in x)
    claim = volume["ephemeral"]["volumeClaimTemplate"]["spec"]
    assert claim["resources"]["requests"] == {"storage": "9Gi"}
    assert claim["storageClassName"] == "ssd"
    assert {"name": volume["name"],
            "mountPath": "/cache"} in worker["volumeMounts"]
    assert "--cache-dir=/cache" in worker["args"]


def test_own_workers_get_a_gpu_the_store_and_their_variables():
    [job] = rendered(
        f"{OWN},worker.gpus=1,image.digest={DIGEST},snapshots.claim=store,"
        "worker.env[0].name=HOME,worker.env[0].value=/data", "Job").values()
    pod = job["template"]["spec"]
    [waiter], [worker] = pod["initContainers"], pod["containers"]
    assert (waiter["image"], worker["image"]) == (f"paramo@{DIGEST}", "shop:1")
    assert worker["resources"]["limits"] == {"nvidia.com/gpu": 1}
    assert [x["value"] for x in worker["env"]
            if x["name"] in ("MODEL_STORE", "HOME")] == ["/snapshots", "/data"]
    mounts = {x["mountPath"]: x["name"] for x in worker["volumeMounts"]}
    assert {mounts["/snapshots"], mounts["/dev/shm"]} < {
        volume["name"] for volume in pod["volumes"]}


def variables(settings, values=""):
    [job] = rendered(f"{OWN},{settings}", "Job", values).values()
    env = job["template"]["spec"]["containers"][0]["env"]
    found = {x["name"]: x.get("value") for x in env}
    assert len(found) == len(env)
    return found


@pytest.mark.parametrize("label", [
    "2026-12-29", "20261229", "20261229120000", "0", "007", "1.10", "1e3", "on",
    'a: "größer" #1'])
def test_the_label_of_a_run_stays_text(label):
    assert variables(f"worker.run={label}")["PARAMO_RUN"] == label


@pytest.mark.parametrize("text, value", [
    ("2026-12-29", "2026-12-29"), ("20261229", "20261229"), ('""', None),
    ("$(HOME)", "$$(HOME)")])  # Kubernetes turns $$ into $.
def test_a_values_file_gives_the_label(text, value):
    assert variables("", f"worker: {{run: {text}}}").get("PARAMO_RUN") == value


@pytest.mark.parametrize("settings, seconds", [
    ("", "60"),
    ("worker.terminationGracePeriodSeconds=1", "1"),
    ("worker.terminationGracePeriodSeconds=901", "450"),
    ("worker.env[0].name=PARAMO_GRACE_SECONDS,worker.env[0].value=2.5", "2.5"),
])
def test_half_of_the_grace_period_is_left_for_the_save(settings, seconds):
    found = variables(settings)
    assert found["PARAMO_GRACE_SECONDS"] == seconds
    assert "PARAMO_LAUNCH" in found and "PARAMO_RUN" not in found


def test_a_deployments_worker_runs_once_and_gets_sigterm(tmp_path):
    sets = rendered(f"{OWN},worker.kind=Deployment", "Deployment")
    del sets["-admin"]
    [[worker]] = (x["template"]["spec"]["containers"] for x in sets.values())
    *shell, program = worker["command"]
    assert program == "train"
    [launch] = (x for x in worker["env"] if x["name"] == "PARAMO_LAUNCH")
    assert launch["value"]

    # A child of the shell may lose SIGTERM, and this `sleep` always does.
    (tmp_path / "sleep").write_text(
        f"#!/bin/sh\ntrap '' TERM; echo idle; exec {shutil.which('sleep')} $1")
    (tmp_path / "sleep").chmod(0o755)
    env = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}

    def stop_after(lines, script):
        with subprocess.Popen([*shell, sys.executable, "-Suc", script], env=env,
                              stdout=subprocess.PIPE, text=True) as process:
            try:
                text = "".join(process.stdout.readline() for _ in range(lines))
                process.terminate()
                return text, process.wait(TIMEOUT)
            finally:
                process.kill()

    assert subprocess.call([*shell, "sh", "-c", "exit 3"], timeout=TIMEOUT) == 3
    text, status = stop_after(2, "pass")
    assert "has finished" in text and status == 143
    assert stop_after(
        1,
        "import signal as s; s.pthread_sigmask(s.SIG_BLOCK, [s.SIGTERM]);"
        "print('training'); s.sigwait([s.SIGTERM]); raise SystemExit(7)"
    ) == ("training\n", 7)


def test_released_values_keep_their_job():
    assert list(rendered(BUILT_IN, "Job")) == ["-worker-0466b271"]  # of 0.3.0


def test_cert_manager_renews_before_its_ca_expires():
    settings = "tls.source=cert-manager,tls.createIssuer=true"
    certificates = rendered(settings, "Certificate")
    ca, node = certificates["-issuer"], certificates["-tls-node"]
    assert (ca["duration"], node["duration"]) == ("175200h", "720h")
    assert node["issuerRef"]["name"] == "ads-paramo"
    assert rendered(settings, "Issuer")[""]["ca"] == {
        "secretName": ca["secretName"]}
    node = rendered(f"{settings},tls.days=1095", "Certificate")["-tls-node"]
    assert (node["duration"], node["renewBefore"]) == ("26280h", "25800h")


@pytest.mark.parametrize("settings, image", [
    ("image.repository=r.test:5000/p,image.tag=a", "r.test:5000/p:a"),
    (f"image.digest={DIGEST}", f"paramo@{DIGEST}"),
    (f"image.repository=r.test/p@{DIGEST}", f"r.test/p@{DIGEST}"),
    (f"image.repository=p:1@{DIGEST}", f"p:1@{DIGEST}"),
    (f"image.tag={DIGEST}", f"paramo@{DIGEST}"),
    (f"image.tag=1@{DIGEST}", f"paramo:1@{DIGEST}"),
])
def test_images_and_switches_are_rendered_usably(settings, image):
    sets = rendered(f"{settings},server.flags.shm=false", "StatefulSet")
    [server] = sets["-server"]["template"]["spec"]["containers"]
    assert server["image"] == image
    assert "--shm=off" in server["args"]


@pytest.mark.parametrize("settings, message", [
    ("image.repository=p:1", "must not include a tag"),
    (f"image.digest={DIGEST},image.tag={DIGEST}0", "different digests"),
    (f"image.digest={DIGEST},worker.gpus=1,worker.job.job=j,"
     "worker.job.workers=1", "set worker.image"),
    ("serviceAccount.annotations.a=b", "needs serviceAccount.create"),
    ("serving.shop.copies=1", "needs a store"),
    (f"serving.{'a' * 40}.store=/s", "exceeds 52"),
    ("server.replicas=1", "must not exceed server.replicas"),
    ("coordinator.replicas=2", "need coordinator.etcd.endpoints"),
    ("coordinator.etcd.endpoints[0]=etcd:2379", "flags.insecure-etcd=true"),
    ("snapshots.url=s3://a,snapshots.claim=b", "only one of"),
    ("tls.source=cert-manager", "needs tls.issuerRef.name"),
    ("worker.job.epochs=1", "worker.job.job is required"),
    ("worker.command={train}", "needs worker.image"),
    (f"{OWN},{BUILT_IN}", "are for the built-in worker"),
    (f"{BUILT_IN},worker.run=a", "worker.run is for worker.command"),
    (f"{OWN},worker.run={2**53 + 1}", "run"),
    (f"{BUILT_IN},worker.replicas=2", "set worker.job.workers"),
    ("worker.serviceAccount.annotations.a=b", "worker.serviceAccount.create"),
])
def test_invalid_values_are_refused(settings, message):
    result = render(settings)
    assert result.returncode != 0 and message in result.stderr


def test_the_schema_names_every_invalid_value():
    messages = {
        "image.digest=latest": "/image/digest",
        "server.replica=3": "'replica'",
        "serving.shop.shard=2": "'shard'",
        "shards=48": "/shards",
        "snapshots.every=hourly": "/snapshots/every",
        "worker.kind=StatefulSet": "/worker/kind",
        f"worker.run={'a' * 201}": "/worker/run",
    }
    result = render(",".join([OWN, *messages]))
    assert result.returncode != 0
    assert not [x for x in messages.values() if x not in result.stderr]


def test_the_chart_has_the_version_of_the_programs():
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    output = subprocess.check_output([binary("paramo"), "version"], text=True)
    assert output.split()[1] == chart["appVersion"]
