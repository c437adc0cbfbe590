"""A Python process of servers_bench.py, in its framework's environment.

    servers_node.py FRAMEWORK serve [ARGUMENT ...]
    servers_node.py FRAMEWORK work DATA_FOLDER

The first form calls `serve` of the module servers_FRAMEWORK. The second creates
that module's `Trainer`. Each input line is then a JSON list with the name of a
method and its arguments, and the process prints "finished NAME" after the call.
"""

import importlib
import json
import os
import sys
from pathlib import Path

import loopback_network
from servers_data import Dataset


def main(framework: str, role: str, *arguments: str) -> None:
    loopback_network.require()
    # TensorFlow would otherwise look for a cloud's metadata service.
    os.environ["NO_GCE_CHECK"] = "true"
    module = importlib.import_module(f"servers_{framework}")
    if role == "serve":
        module.serve(*arguments)
        return
    trainer = module.Trainer(Dataset(Path(arguments[0])))
    print("finished starting", flush=True)
    for line in sys.stdin:
        method, *values = json.loads(line)
        getattr(trainer, method)(*values)
        print(f"finished {method}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
