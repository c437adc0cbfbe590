"""The address of `paramo dev`, and the commands that it prints."""

import itertools
import os
import shlex
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import pytest
from support.processes import PIPED, Processes, finish, started
from support.waiting import TIMEOUT

import paramo
from paramo.local import binary

DEV = ["dev", "--servers=1", "--shards=1"]


def test_the_printed_commands_work_in_a_new_shell(
    tmp_path: Path, processes: Processes
) -> None:
    folder = tmp_path / 'Ann\'s $HOME "a" `b`; *'
    folder.mkdir()
    shutil.copy(binary("paramo"), folder)
    for name in "paramo-coordinator", "paramo-server":
        (folder / name).symlink_to(binary(name))
    command = [folder / "paramo", *DEV, "--tls", "--dir", folder / "data"]
    dev = processes.start(command, **PIPED)

    lines = itertools.takewhile(lambda x: "Ctrl-C" not in x, dev.stdout)
    script = "".join(lines).partition("In another shell:")[2]
    shown = subprocess.check_output(
        ["sh", "-ec", script + "command -v paramo"],
        env={"PATH": os.defpath},
        text=True,
        timeout=TIMEOUT,
    )

    assert "health" in shown
    assert shown.splitlines()[-1] == str(folder / "paramo")
    dev.send_signal(signal.SIGINT)
    finish(dev)


def test_a_script_chooses_the_address_and_waits(processes: Processes) -> None:
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{reserved.getsockname()[1]}"
        command = [binary("paramo"), *DEV, "--listen", address]
        dev = processes.start(command, **PIPED)
        wait = [binary("paramo"), "wait", "cluster", "--address", address]
        subprocess.run(wait, check=True, timeout=TIMEOUT)

    with started(command, **PIPED) as second:
        error = finish(second, status=1)[1]
    assert address in error and "already in use" in error
    dev.send_signal(signal.SIGINT)
    finish(dev)


def test_the_printed_command_reopens_the_tables_after_a_hangup(
    tmp_path: Path, processes: Processes
) -> None:
    def start(words: list[str]) -> tuple[subprocess.Popen[str], str, str]:
        dev = processes.start(
            [binary("paramo"), *words],
            env=os.environ | {"TMPDIR": str(tmp_path)},
            # The runner of the tests may ignore hangups.
            preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL),
            **PIPED,
        )
        address, command = (
            next(x for x in dev.stdout if mark in x).partition(mark)[2].strip()
            for mark in ("PARAMO_ADDRESS=", "To reopen them: ")
        )
        return dev, address, command

    dev, address, command = start([*DEV, "--allow-group=0"])
    assert command.endswith(" --allow-group 0")
    with paramo.connect(address) as cluster:
        cluster.table("users", dim=2).assign([1], [[1, 2]])
    dev.send_signal(signal.SIGHUP)
    assert command in finish(dev)[1]

    dev, address, _ = start(shlex.split(command)[1:])
    with paramo.connect(address) as cluster:
        assert cluster.table("users").pull([1]).tolist() == [[1, 2]]
    dev.send_signal(signal.SIGINT)
    finish(dev)


@pytest.mark.parametrize("address", ["0.0.0.0:0", "7700"])
def test_only_a_loopback_address_is_accepted(address: str) -> None:
    with started([binary("paramo"), *DEV, "--listen", address], **PIPED) as dev:
        assert "--listen" in finish(dev, status=2)[1]
