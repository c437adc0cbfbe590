"""Runs the code blocks of the manual and checks its links.

The `sh` and `python` blocks of a page run in order. A `text` block is the exact
output of the block before it.
"""

import atexit
import contextlib
import importlib.util
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from manual_blocks import BLOCK, SOURCE, blocks, read
from support.processes import fork_context, spawn

import paramo

BUILD = Path(os.environ["PARAMO_BIN"]).parent
PAGES = [SOURCE / "README.md", *sorted((SOURCE / "docs").rglob("*.md"))]
TIMEOUT_S = 240
MANUAL_BYTES_MAX = 300_000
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
            process.join(TIMEOUT_S)
            assert process.exitcode == 0, f"{code}\n{output.read()}"
            return output.read()

        return wait

    def _start_cluster(self, command):
        """Leaves the command running and pastes the export line it prints."""
        for line in self._start(shlex.split(command)).stdout:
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
        output, _ = process.communicate(timeout=TIMEOUT_S)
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
        process.communicate(timeout=TIMEOUT_S)


def check_build_commands(code):
    """These commands build the tree under test, so they are not run here."""
    for line in code.splitlines():
        script, *arguments = shlex.split(line, comments=True)
        if script == "ninja":
            assert arguments == ["-C", "build/release"], line
            continue
        assert script in ("deploy/demo", "deploy/test"), line
        assert os.access(SOURCE / script, os.X_OK), line


def anchors(page):
    headings = re.findall(r"^#+ (.*)", BLOCK.sub("", read(page)), re.MULTILINE)
    return {
        re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
        for heading in headings
    }


def links(page):
    """Yields the file and the anchor of each relative link."""
    for link in re.findall(r"\]\(([^):\s]+)\)", BLOCK.sub("", read(page))):
        path, _, anchor = link.partition("#")
        yield (page.parent / path if path else page).resolve(), anchor


def require(package):
    if not importlib.util.find_spec(package):
        pytest.skip(f"{package} is not installed")


@pytest.fixture
def terminal(tmp_path):
    with Terminal(tmp_path) as terminal:
        yield terminal


def test_getting_started_runs_in_a_fresh_shell(terminal):
    terminal.follow(read("docs/getting_started.md"))


def test_the_readme_trains_the_model_of_the_benchmark(terminal):
    require("torch")
    first, _, program = blocks(read("README.md"))
    check_build_commands(first.code)
    comparison = f"""
import runpy
bench = runpy.run_path("{SOURCE}/tests/bench/python/recommender_bench.py")
with torch.device("meta"):
    theirs = bench["Model"](bench["PlainTables"]()).parameters()
assert [x.shape for x in model.parameters()] == [x.shape for x in theirs]
assert (len(clicks), optimizer.defaults["lr"]) == (bench["BATCH"], bench["LR"])
"""
    output = terminal.start_python(program.code + comparison, **os.environ)()
    assert float(output.removeprefix("step 40: loss ")) < 0.6


@pytest.mark.parametrize(
    "page, package",
    [
        ("from_ddp", "torch"),
        ("from_torchrec", "torchrec"),
        ("frameworks", "pytorch_lightning"),
        ("frameworks", "accelerate"),
        ("frameworks", "transformers"),
    ],
)
def test_guides_train_with_two_workers(terminal, address, page, package):
    require(package)
    found = blocks(read(f"docs/{page}.md"))
    (code,) = (x.code for x in found if f"import {package}" in x.code)
    terminal.env = {**os.environ, "PARAMO_ADDRESS": address}
    if page == "frameworks":
        shown, envs = "[0, 1, 2, 3]\n", [{"WORKER": x} for x in "01"]
    else:
        shown = found[-1].code
        envs = [{"RANK": x, "WORLD_SIZE": "2"} for x in "01"]
    code = f"import torch; torch.manual_seed(0)\n{code}"
    for wait in [terminal.start_python(code, **env) for env in envs]:
        assert wait().endswith(shown)


@pytest.mark.parametrize(
    "page",
    ["attach", "tables", "python", "pytorch", "snapshots", "import_export",
     "collectives", "compression", "security", "federated", "models",
     "versions", "data_position"],
)
def test_examples_run_against_a_cluster(terminal, page):
    if "import torch" in read(f"docs/{page}.md"):
        require("torch")
    with paramo.LocalCluster() as cluster:
        terminal.env = {
            **os.environ,
            "PATH": f"{BUILD / 'bin'}:{os.defpath}",
            "PARAMO_ADDRESS": cluster.address,
        }
        terminal.follow(read(f"docs/{page}.md"))


def test_serving_examples_run_after_the_cluster_stops(terminal):
    require("torch")
    with paramo.LocalCluster() as cluster:
        terminal.env = {**os.environ, "PARAMO_ADDRESS": cluster.address}
        terminal.follow(BLOCK.search(read("docs/versions.md"))[0])
    terminal.follow(read("docs/serving.md"))


def test_gossip_examples_run_without_a_cluster(terminal):
    require("torch")
    terminal.env = dict(os.environ)
    terminal.follow(read("docs/gossip.md"))


@pytest.mark.parametrize(
    "text",
    [
        "```sh\nfalse\ntrue\n```",
        "```python\nprint(1)\n```\n```text\n2\n```",
        "```sh\ndeploy/demo\nparamo status\n```",
    ],
    ids=["failing command", "wrong output", "command that would be skipped"],
)
def test_broken_page_fails(terminal, text):
    with pytest.raises(AssertionError):
        terminal.follow(text)


def test_the_manual_stays_short():
    pages = [SOURCE / "README.md", *SOURCE.glob("docs/*.md")]
    assert sum(page.stat().st_size for page in pages) < MANUAL_BYTES_MAX


def test_links_resolve():
    broken = [
        f"{page}: {target}#{anchor}"
        for page in PAGES
        for target, anchor in links(page)
        if not target.exists() or (anchor and anchor not in anchors(target))
    ]
    assert not broken, "\n".join(broken)
