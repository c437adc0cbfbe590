"""The queries of the Grafana dashboard, and a Prometheus that runs them."""

import json
import os
import re
import shutil
from pathlib import Path
from urllib.parse import urlencode

import pytest
from dashboard_support import request
from support.processes import THRIFTY_GO
from support.waiting import wait_until

SOURCE = Path(os.environ["PARAMO_SOURCE"])
CHART = SOURCE / "deploy/helm/paramo"
DASHBOARD = json.loads((CHART / "files/grafana.json").read_text())
VARIABLES = {x["name"]: x for x in DASHBOARD["templating"]["list"]}
TARGETS = [
    target | {"title": panel["title"]}
    for panel in DASHBOARD["panels"]
    for target in panel.get("targets", ())
]


def expand(query):
    """Gives each variable the value that Grafana gives it for "All".

    At short ranges, the interval of a rate is four times the 15 s that a data
    source assumes between scrapes.
    """
    query = query.replace("$__rate_interval", "1m")
    return re.sub(r"\$(\w+)", lambda x: VARIABLES[x[1]]["allValue"], query)


def start_prometheus(processes, folder):
    """Uses the folder's prometheus.yaml, and returns a function for queries."""
    program = shutil.which("prometheus") or pytest.skip("needs prometheus")
    log = folder / "prometheus.log"
    flags = ["--storage.tsdb.path=data", "--web.listen-address=127.0.0.1:0"]
    processes.start(
        [program, "--config.file=prometheus.yaml", *flags],
        cwd=folder,
        log=log,
        env=os.environ | THRIFTY_GO,
    )
    wait_until(lambda: "Server is ready" in log.read_text())
    address = re.search(r'"Listening on" address=(\S+)', log.read_text())[1]

    def evaluate(query, **options):
        arguments = urlencode({"query": query, **options})
        status, body = request(f"http://{address}/api/v1/query?{arguments}")
        assert status == 200, body
        return [
            (x["metric"], float(x["value"][1]))
            for x in json.loads(body)["data"]["result"]
        ]

    return evaluate
