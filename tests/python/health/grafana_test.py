"""Runs every query of the Grafana dashboard in a real Prometheus."""

import json
import math
import re

import numpy as np
from grafana_support import TARGETS, VARIABLES, expand, start_prometheus
from support.local_cluster import PatientCluster
from support.versions import make_model
from support.waiting import wait_until

import paramo


def scrape_every_second(folder, targets):
    labels = {"namespace": "ads", "component": "all"}
    job = {
        "job_name": "paramo",
        "scrape_interval": "1s",
        "static_configs": [{"targets": targets, "labels": labels}],
    }
    config = {"scrape_configs": [job]}
    (folder / "prometheus.yaml").write_text(json.dumps(config))


def test_every_query_finds_the_figures_of_a_training_cluster(
    processes, tmp_path
):
    local = processes.enter_context(PatientCluster(servers=2, shards=2))
    cluster = processes.enter_context(paramo.connect(local))
    table = make_model(cluster, "shop")
    cluster.models.publish("shop", tmp_path / "store")
    served = processes.enter_context(
        paramo.LocalReplicas("shop", tmp_path / "store", alias="latest")
    )
    replicas = processes.enter_context(paramo.Replicas(served.address))
    job = processes.enter_context(cluster.job("shop-job", lease=60))
    job.report_metrics({"auc": 0.75})
    scrape_every_second(
        tmp_path,
        [*(x["metrics"] for x in local.processes), *served.metrics_addresses],
    )
    evaluate = start_prometheus(processes, tmp_path)
    missing = list(TARGETS)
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
        selector = re.fullmatch(
            rf"label_values\((.*), {name}\)", VARIABLES[name]["query"]
        )[1]
        assert {x[name] for x, _ in evaluate(expand(selector))} == {value}
