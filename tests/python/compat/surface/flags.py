"""The arguments and flags of every command, from its `--help-all`."""

import re
import subprocess

from paramo.local import binary

PROGRAMS = [
    "paramo-coordinator",
    "paramo-serve",
    "paramo-server",
    "paramo-worker",
]
DEMOS = ["ctr", "debgraph", "fashion", "federated"]


def read():
    surface = {}
    for command in [*PROGRAMS, *_commands("paramo")]:
        surface |= parse(command, _run(command, "--help-all"))
    for job in DEMOS:  # each has flags that `paramo demo` does not list
        text = _run(f"paramo demo {job}", "--help-all")
        surface = parse("paramo demo", text) | surface
    return surface


def parse(command, text):
    usage = re.search(r"^Usage: .*", text, re.M)[0].replace("[FLAGS]", "")
    arguments = re.findall(r"(?<= )(\[?)[A-Z]", usage)
    surface = {
        f"arguments {command}": " ".join("[x]" if x else "x" for x in arguments)
    }
    footer = text.partition("\nSettings may also be")[2].partition(" or ")[2]
    for name in re.findall(r"--[a-z-]+", footer):
        surface[f"flag * {name}"] = ""
    for name, unit in re.findall(r"^  (--\S+)(?: (\S+))?", text, re.M):
        is_choice = re.fullmatch(r"[a-z0-9_-]+(\|[a-z0-9_-]+)+", unit)
        detail = unit if is_choice else "value" if unit else "switch"
        surface[f"flag {command} {name}"] = detail
    return surface


def _commands(parent):
    """The overview lists some groups as `GROUP ...`, and others in full."""
    text = _run(parent, "--help")
    text = re.split(r"\nExamples:|\nSeparate programs", text)[0]
    for line in re.findall(r"^  (\S.*)", text, re.M):
        command = f"paramo {line[:22].strip()}"
        if command.endswith(" ..."):
            yield from _commands(command.removesuffix(" ..."))
        elif command == "paramo bench":
            text = _run(command, "--help").partition("\nServers are")[0]
            names = re.findall(r"^  ([a-z]+) ", text, re.M)
            yield from (f"{command} {name}" for name in names)
        else:
            yield command


def _run(command, flag):
    program, *words = command.split()
    return subprocess.check_output([binary(program), *words, flag], text=True)
