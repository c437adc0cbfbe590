"""Follows the code blocks of a page, as a reader would."""

import atexit
import contextlib
import os
import shlex
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from support.manual_blocks import SOURCE, blocks
from support.processes import fork_context, spawn
from support.waiting import TIMEOUT

BUILD = Path(os.environ["PARAMO_BIN"]).parent
# Importing these takes longer than any example, so PyTorch blocks are forked
# from one process that has done it.
PYTHON = fork_context("pytorch_lightning", "transformers.trainer")


class Terminal(contextlib.ExitStack):
    """A reader's shell in a built checkout. Exported variables persist."""

    def __init__(self, directory):
        super().__init__()
        self.directory = directory
        self.env = {"PATH": os.defpath, "PYTHONDONTWRITEBYTECODE": "1"}
        (directory / "build").mkdir()
        (directory / "build/release").symlink_to(BUILD)

    def follow(self, text):
        output = None
        for language, _, code in blocks(text):
            if language == "text":
                assert output == code
            elif language == "python" and "torch" in code:
                output = self.start_python(code)()
            elif language == "python":
                output = self._run([sys.executable, "-c", code])
            elif language != "sh":
                pytest.fail(f"cannot run a block of language {language!r}")
            elif code.startswith("deploy/"):
                check_build_commands(code)
            elif code.startswith("paramo dev"):
                self._start_cluster(code)
            else:
                output = self._shell(code)

    def start_python(self, code, **env):
        """Returns a function that waits for the program's output."""
        output = self.enter_context(tempfile.NamedTemporaryFile("r"))
        process = PYTHON.Process(
            target=run_python,
            args=(code, self.directory, self.env | env, output.name),
        )
        process.start()
        self.callback(process.kill)

        def wait():
            process.join(TIMEOUT)
            assert process.exitcode == 0, f"{code}\n{output.read()}"
            return output.read()

        return wait

    def _start_cluster(self, command):
        """Leaves the command running and pastes the export line it prints."""
        data = self.enter_context(tempfile.TemporaryDirectory())
        words = ["env", f"TMPDIR={data}", *shlex.split(command)]
        for line in self._start(words).stdout:
            if line.strip().startswith("export PARAMO_ADDRESS="):
                self._shell(line)
                return
        pytest.fail(f"{command} printed no address")

    def _shell(self, code):
        saved = self.directory / ".env"
        script = f"{code}\nenv -0 > {shlex.quote(str(saved))}"
        output = self._run(["bash", "-euo", "pipefail", "-c", script])
        entries = saved.read_text().split("\0")[:-1]
        self.env = dict(entry.split("=", 1) for entry in entries)
        return output

    def _run(self, command):
        process = self._start(command)
        output, _ = process.communicate(timeout=TIMEOUT)
        assert process.returncode == 0, f"{command[-1]}\n{output}"
        return output

    def _start(self, command):
        process = spawn(
            command,
            cwd=self.directory,
            env=self.env,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self.callback(stop, process)
        return process


def run_python(code, directory, env, output):
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(env)
    os.dup2(os.open(output, os.O_WRONLY), 1)
    variables = {"__name__": "__main__"}
    try:
        exec(code, variables)
    finally:
        atexit._run_exitfuncs()  # multiprocessing would skip them


def stop(process):
    """Stops an unfinished block, including its background commands."""
    if process.returncode is None:
        os.killpg(process.pid, signal.SIGTERM)
        process.communicate(timeout=TIMEOUT)


def check_build_commands(code):
    """These commands install the tools or build the tree under test, so they
    are not run here."""
    for line in code.splitlines():
        script, *arguments = shlex.split(line, comments=True)
        if script == "ninja":
            assert arguments == ["-C", "build/release"], line
            continue
        if script in ("sudo", "curl"):
            continue
        assert script.startswith("deploy/"), line
        assert os.access(SOURCE / script, os.X_OK), line
