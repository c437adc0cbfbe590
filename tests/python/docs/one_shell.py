"""Runs the blocks of a page as one script, so that background jobs persist."""

import contextlib
import os
import re
import shlex
import signal
import socket

from support.manual_blocks import patched
from support.processes import spawn

NUMBER = re.compile(r"\d[\d.,]*")


def with_free_port(text, *ports):
    with contextlib.ExitStack() as stack:  # keeps the new ports distinct
        for port in ports:
            free = stack.enter_context(socket.socket())
            free.bind(("127.0.0.1", 0))
            text = text.replace(f":{port}", f":{free.getsockname()[1]}")
    return text


def script_of(steps):
    """Yields commands that print a NUL where the page shows output."""
    files = {}
    for language, name, code in steps:
        if language == "text":
            yield r"printf '\0'"
        elif language == "sh":
            yield code
        else:
            is_diff = language == "diff"
            files[name] = patched(files[name], code) if is_diff else code
            yield f"printf %s {shlex.quote(files[name])} > {name}"


def run(steps, directory, path):
    """Returns the output. `path` lists the folders that precede the default."""
    env = {k: v for k, v in os.environ.items() if k.startswith("PYTHON")}
    env["PATH"] = ":".join(map(str, [*path, os.defpath]))
    output = directory / "output"
    with (
        output.open("w") as file,
        spawn(
            ["bash", "-euo", "pipefail", "-c", "\n".join(script_of(steps))],
            cwd=directory,
            env=env,
            stdout=file,
            start_new_session=True,
        ) as shell,
    ):
        try:
            assert shell.wait(timeout=500) == 0
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGTERM)
            print(output.read_text().replace("\0", "\n"))
    return output.read_text()
