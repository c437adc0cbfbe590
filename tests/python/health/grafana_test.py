"""Runs every query of the Grafana dashboard in a real Prometheus."""

import json
import math
import os
import re
import shutil
from pathlib import Path
from urllib.parse import urlencode

import numpy as np
import pytest
from dashboard_support import request
from support.local_cluster import PatientCluster
from support.processes import THRIFTY_GO
from support.versions import make_model
from support.waiting import wait_until

import paramo

SOURCE = Path(os.environ["PARAMO_SOURCE"])
DASHBOARD = json.loads(
    (SOURCE / "deploy/helm/paramo/files/grafana.json").read_text())
VARIABLES = {x["name"]: x for x in DASHBOARD["templating"]["list"]}


def expand(query):
    """Gives each variable the value that Grafana gives it for "All"."""
    query = query.replace("$__rate_interval", "1m")
    return re.sub(r"\$(\w+)", lambda x: VARIABLES[x[1]]["allValue"], query)


def start_prometheus(processes, folder, targets):
    """Returns a function that evaluates a query."""
    program = shutil.which("prometheus") or pytest.skip("needs prometheus")
    (folder / "prometheus.yaml").write_text(json.dumps({
        "global": {"scrape_interval": "1s"},
        "scrape_configs": [{
            "job_name": "paramo",
            "static_configs": [
                {"targets": targets, "labels": {"namespace": "ads"}}]}]}))
    log = folder / "prometheus.log"
    processes.start(
        [program, "--config.file=prometheus.yaml", "--storage.tsdb.path=data",
         "--web.listen-address=127.0.0.1:0"],
        cwd=folder, log=log, env=os.environ | THRIFTY_GO)
    wait_until(lambda: "Server is ready" in log.read_text())
    address = re.search(r'"Listening on" address=(\S+)', log.read_text())[1]

    def evaluate(query):
        status, body = request(
            f"http://{address}/api/v1/query?{urlencode({'query': query})}")
        assert status == 200, body
        return [(x["metric"], float(x["value"][1]))
                for x in json.loads(body)["data"]["result"]]

    return evaluate


def test_every_query_finds_the_figures_of_a_training_cluster(
        processes, tmp_path):
    local = processes.enter_context(PatientCluster(servers=2, shards=2))
    cluster = processes.enter_context(paramo.connect(local))
    table = make_model(cluster, "shop")
    cluster.models.publish("shop", tmp_path / "store")
    served = processes.enter_context(
        paramo.LocalReplicas("shop", tmp_path / "store", alias="latest"))
    replicas = processes.enter_context(paramo.Replicas(served.address))
    job = processes.enter_context(cluster.job("shop-job", lease=60))
    job.report_metrics({"auc": 0.75})
    evaluate = start_prometheus(processes, tmp_path, [
        *(x["metrics"] for x in local.processes), *served.metrics_addresses])
    missing = [target for panel in DASHBOARD["panels"]
               for target in panel.get("targets", ())]
    assert len(missing) > 20

    def has_figures(target):
        found = evaluate(expand(target["expr"]))
        legend = set(re.findall("{{(.*?)}}", target["legendFormat"]))
        assert all(legend <= set(labels) for labels, _ in found)
        return found and all(math.isfinite(value) for _, value in found)

    def train_and_check():
        keys = np.arange(8)
        table.push(keys, table.pull(keys))
        job.clock(8, loss=0.5)
        replicas.lookup({table.name: keys})
        missing[:] = [x for x in missing if not has_figures(x)]
        return not missing

    try:
        wait_until(train_and_check, period=0.2)
    finally:
        print("queries without figures:", missing)
    [(labels, loss)] = evaluate("paramo_job_loss")
    assert (labels["training_job"], loss) == ("shop-job", 0.5)
    assert evaluate("paramo_job_examples / paramo_job_steps")[0][1] == 8
    for name, value in ("namespace", "ads"), ("training_job", "shop-job"):
        selector = re.fullmatch(rf"label_values\((.*), {name}\)",
                                VARIABLES[name]["query"])[1]
        assert {x[name] for x, _ in evaluate(expand(selector))} == {value}
