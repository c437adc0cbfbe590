"""Runs the code blocks of the manual and checks its links.

The `sh` and `python` blocks of a page run in order. A `text` block is the exact
output of the block before it.
"""

import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import paramo

SOURCE = Path(os.environ["PARAMO_SOURCE"])
BUILD = Path(os.environ["PARAMO_BIN"]).parent
PAGES = [SOURCE / "README.md", *sorted((SOURCE / "docs").rglob("*.md"))]
BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
TIMEOUT_S = 120


class Terminal(contextlib.ExitStack):
    """A reader's shell in a built checkout. Exported variables persist."""

    def __init__(self, directory):
        super().__init__()
        self.directory = directory
        self.env = {"PATH": os.defpath, "PYTHONDONTWRITEBYTECODE": "1"}
        (directory / "build").mkdir()
        (directory / "build/release").symlink_to(BUILD)

    def follow(self, text):
        blocks = BLOCK.findall(text)
        assert blocks, "the page has no code blocks"
        output = None
        for language, code in blocks:
            if language == "text":
                assert output == code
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
        process = subprocess.Popen(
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


def read(page):
    return (SOURCE / page).read_text(encoding="utf-8")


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


@pytest.fixture
def terminal(tmp_path):
    with Terminal(tmp_path) as terminal:
        yield terminal


@pytest.mark.parametrize("page", ["README.md", "docs/getting_started.md"])
def test_introduction_runs_in_a_fresh_shell(terminal, page):
    terminal.follow(read(page))


@pytest.mark.parametrize(
    "page",
    ["attach", "tables", "python", "pytorch", "snapshots", "import_export",
     "collectives", "compression", "security", "federated", "models",
     "versions"],
)
def test_examples_run_against_a_cluster(terminal, page):
    if page in ("attach", "pytorch", "versions", "federated"):
        pytest.importorskip("torch")
    with paramo.LocalCluster() as cluster:
        terminal.env = {
            **os.environ,
            "PATH": f"{BUILD / 'bin'}:{os.defpath}",
            "PARAMO_ADDRESS": cluster.address,
        }
        terminal.follow(read(f"docs/{page}.md"))


def test_serving_examples_run_after_the_cluster_stops(terminal):
    pytest.importorskip("torch")
    with paramo.LocalCluster() as cluster:
        terminal.env = {**os.environ, "PARAMO_ADDRESS": cluster.address}
        terminal.follow(BLOCK.search(read("docs/versions.md"))[0])
    terminal.follow(read("docs/serving.md"))


def test_gossip_examples_run_without_a_cluster(terminal):
    pytest.importorskip("torch")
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


def test_links_resolve():
    broken = [
        f"{page}: {target}#{anchor}"
        for page in PAGES
        for target, anchor in links(page)
        if not target.exists() or (anchor and anchor not in anchors(target))
    ]
    assert not broken, "\n".join(broken)
