"""The JSON keys and the metrics of the programs, from a small cluster."""

import contextlib
import json
import os
import re
import subprocess

import numpy as np
from support.serving import page
from support.settling import settle
from support.storage_cluster import PATIENT, failure_detection
from support.versions import make_model
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

# Each line runs with `--output json`, in this order, after `status`.
SCRIPT = """
version
config show server
config show coordinator --origin
certs init certs
certs issue certs/ads --ca=certs/ca --role=reader
certs trust certs/ads --ca=certs/ca
certs describe certs/ads
certs revoke certs/ads --ca=certs/ca
job list
job describe training
history finished
history finished --run=latest
job stop training
job delete finished
federation describe clinics
federation delete clinics --yes
table create ads --dim=4 --rule=adagrad
table alter ads --param=lr=0.5
table list
table describe shop.rows
table neighbours shop.rows 1
table export shop.rows rows.npz
table import imported rows.npz
table erase imported --key=1
table drop imported --yes
model list
model show shop
model copy shop trial
model rename trial old
model delete old --yes
model publish shop --store=store --metric=auc=0.5
model publish shop
model promote shop 1
model promote shop 2
model rollback shop
model promote shop 2 --alias=canary
model versions shop
model versions shop --history
model copy-version shop 2 --to=live
model unalias shop canary
model prune shop --keep=2
model branch shop 1 trial
model resume shop 1 --yes
snapshot create first --to=store
snapshot list --from=store
snapshot describe first --from=store
snapshot verify first --from=store
snapshot restore first --from=store --prefix=old. --dry-run
snapshot restore first --from=store --prefix=old.
snapshot restore first --from=store --prefix=new. --stage=move --no-publish
snapshot unstage move
snapshot export first ads ads.npz --from=store
snapshot copy first --from=store --to=copies
snapshot pin first --from=store
snapshot unpin first --from=store
snapshot delete first --from=store --yes
snapshot schedule hourly --to=store --every=1h
snapshot schedules
snapshot unschedule hourly
quota set shop. --bytes=1GB --rate=1GB
quota list
quota remove shop.
server list
shard list
shard describe 0
shard transfer 0 --to=2
server drain 2
server undrain 2
cluster recover
cluster events
cluster losses
cluster rebuild-limit 50MB
doctor
"""
# The keys of these objects are data, such as the names of tables.
_MAPS = re.compile(r"\.(entries|metrics|unseen|params|rule_params)$")
# The contents of these depend on timing.
_VARYING = re.compile(r"\.(problems|staleness|warnings|last_warnings)$")
# A process adds these families only after its first periodic measurement.
_LATE_METRICS = re.compile(
    r" paramo_(largest_table_fill|table_crowding|(disk|link|probe)_seconds)"
)
_TYPES = {
    bool: "boolean",
    dict: "object",
    float: "number",
    int: "number",
    list: "array",
    str: "string",
    type(None): "",
}


def read(root):
    """Works in the empty directory `root`."""
    with contextlib.ExitStack() as stack:
        up = stack.enter_context(_dev_cluster())
        cluster = stack.enter_context(
            paramo.connect(up["address"], timeout=TIMEOUT)
        )
        table = make_model(cluster, "shop")
        federation = paramo.Federation("clinics", up["address"])
        federation.create(np.zeros(2, np.float32), sites=1, rounds=1)
        with cluster.job("finished", lease=TIMEOUT) as job:
            job.clock(1)
        job = stack.enter_context(cluster.job("training", lease=TIMEOUT))
        table.push([1], np.ones((1, table.dim), np.float32))
        job.clock(1)
        surface = json_keys("paramo dev", up)
        surface |= _job_metrics(up["processes"][0]["metrics"])
        surface |= _commands(root, up["address"])
        surface |= _dashboard(up["dashboard_url"])
        for process in up["processes"]:
            program = f"paramo-{process['process'].partition('-')[0]}"
            surface |= metrics(program, _get(process["metrics"], "/metrics"))
    with paramo.LocalReplicas("shop", root / "store") as replicas:
        text = _get(replicas.metrics_addresses[0], "/metrics")
        surface |= metrics("paramo-serve", text)
    return surface | _worker_report(root)


def json_keys(source, value):
    """Returns the type at each path within `value`."""
    surface = {}
    for path, kind in _paths("", value):
        name = f"json {source} {path}"
        surface[name] = surface.get(name) or kind
    return surface


def metrics(program, text):
    """Returns the type of each family of the page, and its labels."""
    surface, family = {}, None
    for line in text.splitlines():
        if line.startswith("# TYPE "):
            name, kind = line.split()[2:]
            family = f"metric {program} {name}"
            surface[family] = kind
        elif not line.startswith("#"):
            for label in re.findall(r'[{,](\w+)="', line):
                surface[f"{family}{{{label}}}"] = ""
    return {k: v for k, v in surface.items() if not _LATE_METRICS.search(k)}


def _paths(path, value):
    if re.search(r"\w$", path) or not isinstance(value, list | dict):
        yield path, _TYPES[type(value)]
    if _VARYING.search(path):
        return
    if isinstance(value, list):
        for item in value:
            yield from _paths(f"{path}[]", item)
    elif isinstance(value, dict):
        for key, item in value.items():
            if not key.startswith("warning_"):  # these come and go
                key = "*" if _MAPS.search(path) else key
                yield from _paths(f"{path}.{key}", item)


@contextlib.contextmanager
def _dev_cluster():
    """Yields what `paramo dev` prints. It stops when its input is closed."""
    flags = "--servers=2", "--shards=2", "--parent-fd=0", "--output=json"
    with subprocess.Popen(
        [binary("paramo"), "dev", *flags],
        env=os.environ | failure_detection(PATIENT),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as process:
        yield json.loads(process.stdout.readline())


def _job_metrics(coordinator):
    """The labels appear once the coordinator has sampled a worker's step."""

    def page_with_step():
        text = _get(coordinator, "/metrics")
        series = "paramo_job_examples{", "paramo_job_step_seconds{"
        return all(name in text for name in series) and text

    return metrics("paramo-coordinator", wait_until(page_with_step))


def _commands(root, address):
    def run(line):
        # The exit status of `doctor` depends on the machine.
        done = subprocess.run(
            [binary("paramo"), *line.split(), "--output=json"],
            cwd=root,
            env=os.environ | {"PARAMO_ADDRESS": address},
            capture_output=True,
        )
        assert done.stdout, (line, done.stderr)
        return json.loads(done.stdout)

    def status_with_memory():
        """The command leaves out the figures of a server that is slow."""
        status = run("status")
        return status["memory"] and status["table_memory"] and status

    settle(address)
    surface = json_keys("paramo status", wait_until(status_with_memory))
    for line in SCRIPT.strip().splitlines():
        surface |= json_keys(_name(line.split()), run(line))
    return surface


def _name(words):
    """Keeps the command and its switches, which can change the output."""
    count = 3 if words[0] == "config" else 2
    switches = [x for x in words[count:] if x[0] == "-" and "=" not in x]
    return " ".join(["paramo", *words[:count], *switches])


def _dashboard(url):
    """Deeper keys are the fields of messages in monitor.proto."""
    address = url.removeprefix("http://").rstrip("/")
    return {
        f"json {path} .{key}": _TYPES[type(value)]
        for path in ("/api/overview", "/api/servers", "/api/health")
        for key, value in json.loads(_get(address, path)).items()
    }


def _get(address, path):
    status, text = page(address, path)
    assert status == 200, (path, text)
    return text


def _worker_report(root):
    rows = (f"{i % 2},{i % 7},c{i % 5}\n" for i in range(400))
    (root / "data.csv").write_text("y,price,ad\n" + "".join(rows))
    data = {"format": "csv", "file": "data.csv", "global_batch": 50}
    data |= {"label": "y", "numeric": ["price"], "categorical": ["ad"]}
    job = {"version": 1, "job": "report", "epochs": 1, "workers": 1}
    job |= {"data": data, "model": {"kind": "logistic"}}
    job |= {"optimizer": {"rule": "adagrad", "lr": 0.1}}
    (root / "job.yaml").write_text(json.dumps(job))
    flags = "--job=job.yaml", "--reference", "--json=-"
    text = subprocess.check_output([binary("paramo-worker"), *flags], cwd=root)
    surface = {}
    for event in map(json.loads, text.splitlines()):
        surface |= json_keys(f"paramo-worker {event['event']}", event)
    return surface
