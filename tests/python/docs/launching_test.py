"""Runs the recipe of docs/train/launching.md on two hosts, with TLS."""

import importlib.util
import os
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest
from support.manual_blocks import blocks, read
from support.preloaded_guest import guest_torch_python
from support.processes import PIPED, finish
from transport.network_test import network as network

from paramo.local import binary

PLACEMENTS = ["external", "allreduce"]
HOSTS = {"host1": "192.0.2.1", "host2": "192.0.2.2"}
LAUNCHER = "-m torch.distributed.run"


@pytest.mark.skipif(not importlib.util.find_spec("torch"), reason="no torch")
def test_torchrun_trains_on_two_hosts(network, tmp_path):
    network.publish("\n".join(f"{ip} {x}.test" for x, ip in HOSTS.items()))
    hosts = {name: network.add_host(ip) for name, ip in HOSTS.items()}
    certs = tmp_path / "certs"
    subprocess.run([binary("paramo"), "certs", "init", certs], check=True)
    for role, *flags in (
        ("coordinator", "--listen=0.0.0.0:7700", "--servers=1", "--shards=2",
         "--failure-timeout=60s", "--heartbeat-interval=1s",
         "--worker-lease=3s"),
        ("server", "--listen=0.0.0.0:0", "--coordinator=host1:7700"),
    ):
        hosts["host1"].serve(role, *flags, f"--tls-dir={certs}/node")
    program = Path(__file__).with_name("launched_program.py")
    shutil.copy(program, tmp_path / "train.py")
    for name, arguments in ("worker", ""), ("torchrun", LAUNCHER):
        command = f"{shlex.join(guest_torch_python())} {arguments}"
        (tmp_path / name).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        (tmp_path / name).chmod(0o755)
    recipe = blocks(read("docs/train/launching.md"))[0].code
    variables = {
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
        "PLACEMENTS": " ".join(PLACEMENTS),
        "PYTHON_EXEC": str(tmp_path / "worker"),
    }
    launches = [
        host.start(
            *("unshare", "--uts", "bash", "-ec"),
            f"hostname {name}; cd {shlex.quote(str(tmp_path))}\n{recipe}",
            variables=variables,
            **PIPED,
        )
        for name, host in hosts.items()
    ]
    lines = [x for launch in launches for x in finish(launch)[0].splitlines()]
    assert sorted(x for x in lines if ": rank " in x) == sorted(
        f"{dense}: rank {rank} of 2" for dense in PLACEMENTS for rank in (0, 1)
    )
