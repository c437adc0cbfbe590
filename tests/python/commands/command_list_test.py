"""Help, common verbs, completion in real shells, and the page of commands."""

import contextlib
import os
import pty
import re
import shutil
import subprocess
import termios
from pathlib import Path

import pytest

from paramo.local import binary

SOURCE = Path(os.environ["PARAMO_SOURCE"])


def output_of(*words):
    return subprocess.check_output([binary("paramo"), *words], text=True)


def run_in_terminal(command, typed="", columns=80):
    """Returns what the terminal shows until the command exits."""
    ours, theirs = pty.openpty()
    termios.tcsetwinsize(theirs, (24, columns))
    path = f"{Path(binary('paramo')).parent}:{os.defpath}"
    streams = dict.fromkeys(["stdin", "stdout", "stderr"], theirs)
    shown = b""
    with subprocess.Popen(
        ["setsid", "--ctty", "--wait", *command],
        env={"PATH": path, "TERM": "xterm"},
        **streams,
    ):
        os.close(theirs)
        os.write(ours, typed.encode())
        with contextlib.suppress(OSError):  # the command has exited
            while chunk := os.read(ours, 4096):
                shown += chunk
    os.close(ours)
    return shown.decode()


def test_the_page_of_commands_is_current():
    page = (SOURCE / "docs/reference/commands.md").read_text()
    assert page == output_of("help", "--markdown")


@pytest.mark.parametrize("command", ["", "table", "table create", "status"])
def test_help_explains_the_command_after_it(command):
    words = command.split()
    assert output_of("help", *words) == output_of(*words, "--help")


@pytest.mark.parametrize(
    ("common", "released"),
    [
        ("model describe", "model show"),
        ("config describe", "config show"),
        ("table delete", "table drop"),
        ("quota delete", "quota remove"),
    ],
)
def test_describe_and_delete_work_for_every_noun(common, released):
    assert output_of("help", *common.split()).startswith(f"paramo {released}:")


@pytest.mark.parametrize(
    ("shell", "flags", "setup"),
    [
        ("bash", ["--norc"], "true"),
        ("zsh", ["-f"], "autoload -U compinit; compinit -D -u"),
    ],
)
def test_a_shell_completes_commands_and_flags(shell, flags, setup):
    if not shutil.which(shell):
        pytest.skip(f"{shell} is not installed")
    lines = {
        "snap\t": "snapshot",
        "help tab\tnei\t": "help table neighbours",
        "status --wat\t": "status --watch",
        "table drop t --y\t": "table drop t --yes",
        "status --tls-dir /pro\t1": "status --tls-dir /proc/1",
    }
    typed = f"{setup}; source <(paramo completion {shell})\n"
    # Ctrl-A and Ctrl-E move to the line's ends, so that it is only printed.
    typed += "".join(f"paramo {x}\x01echo ran: \x05 .\n" for x in lines)
    shown = run_in_terminal([shell, *flags, "-i"], typed + "exit\n", 200)
    ran = re.findall(r"(?<!echo )ran: paramo ([\w /-]*) \.\r\n", shown)
    assert ran == list(lines.values()), shown


def test_doctor_wraps_its_lines_in_a_terminal(address):
    command = ["paramo", "doctor", f"--address={address}"]
    wide = run_in_terminal(command, columns=1000).splitlines()
    narrow = run_in_terminal(command, columns=60).splitlines()
    assert max(map(len, wide)) > 60
    for line in narrow:  # a long word is not cut
        assert len(line) <= 60 or len(line.split()) <= 3, line
    checks = [x.split()[0] for x in wide if not x.startswith(" ")]
    assert [x.split()[0] for x in narrow if not x.startswith(" ")] == checks
