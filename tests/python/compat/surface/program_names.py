"""The commands, flags and JSON keys of the built programs."""

import json
import re
import subprocess

from support.local_cluster import PatientCluster
from support.waiting import TIMEOUT

import paramo
from paramo.local import binary

PROGRAMS = [
    "paramo-coordinator",
    "paramo-serve",
    "paramo-server",
    "paramo-worker",
]
DEMOS = ["ctr", "debgraph", "fashion", "federated"]
# The commands whose JSON the manual describes, and their arguments.
JSON_COMMANDS = {
    "status": [],
    "job describe": ["live"],
    "history": ["report"],
}


def read_flags():
    reference = _run("paramo", "help", "--markdown")
    commands = re.findall(r"^\| `(paramo [a-z -]+)` \|", reference, re.M)
    commands[commands.index("paramo bench")] += " all"  # it needs a name
    commands += PROGRAMS + [f"paramo demo {name}" for name in DEMOS]
    entries = set()
    for command in commands:
        text = _run(*command.split(), "--help-all")
        flags = re.findall(r"^  (--[a-z0-9-]+)", text, re.M)
        entries |= {f"command {command} {x}".strip() for x in ["", *flags]}
    return entries


def read_json_keys(directory):
    """Trains a small model in the empty `directory`."""
    _write_job(directory)
    worker = "paramo-worker", "--job=job.yaml", "--json=-"
    lines = _run(*worker, "--reference", cwd=directory).splitlines()
    outputs = {"paramo-worker": [json.loads(line) for line in lines]}
    with (
        PatientCluster(shards=1) as local,
        paramo.connect(local, timeout=TIMEOUT) as cluster,
        cluster.job("live", lease=TIMEOUT) as job,
    ):
        job.clock(1)
        flags = f"--address={local.address}", "--output=json"
        _run(*worker, flags[0], cwd=directory)
        for command, arguments in JSON_COMMANDS.items():
            text = _run("paramo", *command.split(), *arguments, *flags)
            outputs[f"paramo {command}"] = json.loads(text)
    return {
        f"json {command} {key}"
        for command, value in outputs.items()
        for row in (value if isinstance(value, list) else [value])
        for key in row
    }


def _write_job(directory):
    rows = (f"{i % 2},{i % 7},c{i % 5}\n" for i in range(400))
    (directory / "data.csv").write_text("y,price,ad\n" + "".join(rows))
    data = {"format": "csv", "file": "data.csv", "global_batch": 50}
    data |= {"label": "y", "numeric": ["price"], "categorical": ["ad"]}
    job = {"version": 3, "job": "report", "epochs": 1, "workers": 1}
    job |= {"data": data, "model": {"kind": "logistic"}}
    job |= {"optimizer": {"rule": "adagrad", "lr": 0.1}}
    (directory / "job.yaml").write_text(json.dumps(job))


def _run(program, *words, cwd=None):
    command = [binary(program), *words]
    return subprocess.check_output(command, cwd=cwd, text=True)
