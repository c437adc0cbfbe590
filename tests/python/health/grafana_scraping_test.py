"""The dashboard under the scrape settings of the manual and of the chart.

Prometheus derives each target's labels and interval from those settings. The
samples are backfilled at that interval, from the pages of real processes.
"""

import json
import math
import os
import re
import shutil
import subprocess

import numpy as np
import pytest
import yaml
from dashboard_support import request
from grafana_support import CHART, SOURCE, TARGETS, expand, start_prometheus
from support.local_cluster import PatientCluster
from support.processes import THRIFTY_GO
from support.versions import make_model
from support.waiting import wait_until

import paramo

COMPONENTS = ["coordinator", "server", "serve-busy", "serve-broken"]
NAMES = set(re.findall(r"paramo_\w+", json.dumps(TARGETS)))
START = 1_700_000_000
SECONDS = 180


def run(program, *arguments):
    path = shutil.which(program) or pytest.skip(f"needs {program}")
    return subprocess.check_output(
        [path, *arguments], text=True, env=os.environ | THRIFTY_GO
    )


def read_samples(address):
    text = request(f"http://{address}/metrics")[1]
    found = re.findall(r"^(\w+)(?:{(.*)})? (\S+)$", text, re.M)
    return {(x, labels): float(y) for x, labels, y in found if x in NAMES}


@pytest.fixture(scope="module")
def pages(tmp_path_factory):
    """Maps each component to its samples before and after some work."""
    store = tmp_path_factory.mktemp("store")
    with (
        PatientCluster(servers=1, shards=1) as local,
        paramo.connect(local) as cluster,
    ):
        table = make_model(cluster, "shop")
        keys = np.arange(8)
        table.push(keys, np.ones_like(table.pull(keys)))
        cluster.models.publish("shop", store)
        with (
            paramo.LocalReplicas("shop", store, alias="latest") as busy,
            paramo.LocalReplicas("shop", store, alias="latest") as broken,
            paramo.Replicas(busy.address) as to_busy,
            paramo.Replicas(broken.address) as to_broken,
            cluster.job("shop-job", lease=60) as job,
        ):
            addresses = [x["metrics"] for x in local.processes]
            addresses += busy.metrics_addresses + broken.metrics_addresses
            job.report_metrics({"auc": 0.75})

            def work_and_read():
                table.push(keys, table.pull(keys))
                job.clock(8, loss=0.5)
                to_busy.lookup({table.name: np.tile(keys, 50)})
                to_broken.lookup({table.name: keys + 10**9})
                return [read_samples(x) for x in addresses]

            def has_all_metrics():
                samples = (x for page in work_and_read() for x in page.items())
                return NAMES == {x for (x, _), y in samples if math.isfinite(y)}

            wait_until(has_all_metrics, period=0.2)
            pairs = zip(work_and_read(), work_and_read(), strict=True)
            return dict(zip(COMPONENTS, pairs, strict=True))


def manual_settings(namespace):
    """Returns the manual's scrape job, with a target for each component."""
    text = (SOURCE / "docs/operate/monitoring.md").read_text()
    config = re.search(r"```yaml\n(rule_files:.*?)```", text, re.S)[1]
    [job] = yaml.safe_load(config)["scrape_configs"]
    plain, serving = job["static_configs"]
    job["static_configs"] = []
    for name in COMPONENTS:
        example = serving if name.startswith("serve-") else plain
        labels = dict.fromkeys(example.get("labels", ()), name)
        labels |= {"namespace": namespace} if namespace else {}
        group = {"targets": [f"{name}:7702"], "labels": labels}
        job["static_configs"].append(group)
    return job


def chart_settings(namespace):
    """Returns the job that the Prometheus Operator makes of the PodMonitor."""
    values = (
        "monitoring.enabled=true,networkPolicy.enabled=false,"
        "snapshots.url=s3://b/p,serving.busy.copies=1,serving.broken.copies=1"
    )
    text = run(
        "helm", "template", "paramo", CHART, "-n", namespace, "--set", values
    )
    items = list(yaml.load_all(text, getattr(yaml, "CLoader", yaml.Loader)))
    [monitor] = [x["spec"] for x in items if x["kind"] == "PodMonitor"]
    [endpoint] = monitor["podMetricsEndpoints"]
    groups = []
    for item in (x for x in items if x["kind"] == "StatefulSet"):
        name, pod = item["metadata"]["name"], item["spec"]["template"]
        meta = {
            "label_" + re.sub(r"\W", "_", key): value
            for key, value in pod["metadata"]["labels"].items()
        }
        meta["name"] = f"{name}-0"
        meta["container_name"] = pod["spec"]["containers"][0]["name"]
        labels = {f"__meta_kubernetes_pod_{x}": y for x, y in meta.items()}
        labels["namespace"] = namespace
        target = name.removeprefix("paramo-") + ":7790"
        groups.append({"targets": [target], "labels": labels})
    return {
        "job_name": "paramo",
        "scrape_interval": endpoint.get("interval", "1m"),
        "static_configs": groups,
        "relabel_configs": [
            {re.sub("L", "_l", key): value for key, value in rule.items()}
            for rule in endpoint["relabelings"]
        ],
    }


def discover(job, folder):
    """Returns the labels of the job's targets. It contacts none of them."""
    path = folder / "job.yaml"
    path.write_text(json.dumps({"scrape_configs": [job]}))
    # The command prints what it has found when its whole time is over.
    check = "check", "service-discovery", "--timeout=0.1s", path, "paramo"
    found = wait_until(lambda: json.loads(run("promtool", *check)))
    return [x["labels"] for x in found]


def namespace_of(labels):
    return labels.get("namespace", "")


def backfill(targets, pages, traffic, folder):
    """Repeats the work between a target's two pages in each interval."""
    lines = []
    for target in targets:
        before, after = pages[target["__address__"].split(":")[0]]
        interval = target["__scrape_interval__"]
        interval = int(interval[:-1]) * {"s": 1, "m": 60}[interval[-1]]
        added = [f'{x}="{y}"' for x, y in target.items() if x[:2] != "__"]
        for (name, own), first in before.items():
            labels = ",".join([*added, own] if own else added)
            rate = (after[name, own] - first) * traffic[namespace_of(target)]
            lines += [
                f"{name}{{{labels}}} {first + rate * at} {START + at}\n"
                for at in range(0, SECONDS, interval)
            ]
    (path := folder / "samples").write_text("".join(lines) + "# EOF\n")
    command = "tsdb", "create-blocks-from", "openmetrics"
    run("promtool", *command, path, folder / "data")


# The manual's example has no namespace, until a second cluster needs one.
@pytest.mark.parametrize(
    ("settings", "first"), [(manual_settings, ""), (chart_settings, "ads")]
)
def test_panels_tell_namespaces_and_serving_groups_apart(
    settings, first, pages, processes, tmp_path
):
    traffic = {first: 1, "staging": 3}  # by namespace
    targets = [y for x in traffic for y in discover(settings(x), tmp_path)]
    backfill(targets, pages, traffic, tmp_path)
    (tmp_path / "prometheus.yaml").write_text("{}")
    evaluate = start_prometheus(processes, tmp_path)
    curves = {}
    for target in TARGETS:
        title = target["title"]
        found = evaluate(expand(target["expr"]), time=START + SECONDS - 1)
        assert {namespace_of(x) for x, _ in found} == set(traffic), title
        if "paramo_serve_" in target["expr"]:
            assert len(found) >= 4, title
        for labels, value in found:
            legend = re.sub(
                "{{(.*?)}}",
                lambda x, labels=labels: labels.get(x[1], ""),
                target["legendFormat"],
            )
            assert math.isfinite(value), title
            assert (title, legend) not in curves
            curves[title, legend] = labels, value

    def by_group(wanted, **selector):
        return {
            (namespace_of(labels), labels["component"]): value
            for (title, _), (labels, value) in curves.items()
            if title == wanted and selector.items() <= labels.items()
        }

    assert by_group("Keys without a row") == {
        (namespace, group): share
        for namespace in traffic
        for group, share in [("serve-busy", 0), ("serve-broken", 1)]
    }
    assert by_group("Responses per second", outcome="ok") == {
        (namespace, group): pytest.approx(rate)
        for namespace, rate in traffic.items()
        for group in COMPONENTS[2:]
    }
