"""Runs the code blocks of the manual and checks its links.

The `sh` and `python` blocks of a page run in order. A `text` block is the exact
output of the block before it.
"""

import functools
import importlib.util
import os
import re
import shlex
import sys

import paramo
import pytest
from support.local_cluster import PatientCluster
from support.manual_blocks import BLOCK, SOURCE, blocks, find_program, read
from support.processes import TORCH_PYTHON, fork_context
from support.rank_pool import rank_environments
from support.terminal import BUILD, Terminal, check_build_commands

PAGES = [SOURCE / "README.md", *sorted((SOURCE / "docs").rglob("*.md"))]
MANUAL = [x for x in PAGES if x.parent.name not in ("formats", "internals")]

READ_CURVES = """
import glob
from tensorboard.backend.event_processing import event_accumulator
for folder in sorted(glob.glob("curves/*"), key=lambda name: name[-10:]):
    events = event_accumulator.EventAccumulator(folder).Reload()
    last = events.Scalars("examples")[-1]
    losses = events.Scalars("loss") + events.Scalars("held_out/loss_before")
    print(folder[-10:], int(last.value), last.step,
          all(0 < x.value < 2 for x in losses))
"""

fork_context("support.terminal", "support.manual_imports")


class ForkingTerminal(Terminal):
    """Also forks the Python blocks that do not use PyTorch."""

    def start_python(self, code, **env):
        # The fork has this module, so it would not notice a missing import.
        assert "paramo.torch." not in code or "import paramo.torch" in code
        return super().start_python(code, **env)

    def _run(self, command):
        if command[0] == sys.executable:
            command = [*TORCH_PYTHON, "--no-torch", *command[1:]]
        return super()._run(command)


def guide(name):
    (page,) = (x for x in MANUAL if x.stem == name)
    return read(page)


@functools.cache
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
    with ForkingTerminal(tmp_path) as terminal:
        terminal.env = dict(os.environ)
        yield terminal


def test_a_built_checkout_runs_in_a_fresh_shell(tmp_path):
    section = guide("install").split("## From a checkout")[1].split("\n#")[0]
    with Terminal(tmp_path) as terminal:
        terminal.follow(section)
        terminal.follow("```sh\nparamo-server --version\n```")
        terminal.follow("```python\nimport paramo\n```")


def test_the_data_guide_predicts_ratings_from_csv(terminal, tmp_path):
    terminal.env["PATH"] = f"{BUILD / 'bin'}:{os.defpath}"
    terminal.follow(guide("data"))
    scores, (_, *rows) = (
        [x.split(",") for x in (tmp_path / name).read_text().splitlines()]
        for name in ("scores.csv", "test.csv")
    )
    pairs = list(zip(scores, rows, strict=True))
    assert all(score[0] == row[0] for score, row in pairs)
    errors = [(float(score[1]) - float(row[-1])) ** 2 for score, row in pairs]
    # The noise has the variance 0.25, and the ratings 1.17.
    assert sum(errors) / len(errors) < 0.35


def test_the_readme_trains_the_model_of_the_benchmark(terminal):
    require("torch")
    first, *others = blocks(read("README.md"))
    (program,) = (x for x in others if x.language == "python")
    check_build_commands(first.code)
    comparison = f"""
import runpy, sys
sys.path.append("{SOURCE}/tests/bench/python")
bench = runpy.run_path("{SOURCE}/tests/bench/python/recommender_bench.py")
with torch.device("meta"):
    theirs = bench["Model"](bench["PlainTables"]()).parameters()
assert [x.shape for x in model.parameters()] == [x.shape for x in theirs]
assert (len(clicks), optimizer.defaults["lr"]) == (bench["BATCH"], bench["LR"])
"""
    output = terminal.start_python(program.code + comparison)()
    assert float(output.removeprefix("step 40: loss ")) < 0.6


@pytest.mark.parametrize(
    "page, mark",
    [
        ("from_ddp", 'dense="external"'),
        ("from_ddp", 'dense="allreduce"'),
        ("external", "fully_shard"),
        ("from_torchrec", "import torchrec"),
        ("frameworks", "import pytorch_lightning"),
        ("frameworks", "import accelerate"),
        ("frameworks", "import transformers"),
    ],
)
def test_guides_train_with_two_workers(terminal, address, page, mark):
    require(mark.removeprefix("import ") if "import" in mark else "torch")
    code = find_program(guide(page), mark)
    outputs = [x.code for x in blocks(guide(page)) if x.language == "text"]
    shown = "[0, 1, 2, 3]\n" if page == "frameworks" else outputs[-1]
    code = f"import torch; torch.manual_seed(0)\n{code}"
    with rank_environments(2) as envs:
        terminal.env["PARAMO_ADDRESS"] = address
        for wait in [terminal.start_python(code, **env) for env in envs]:
            assert wait().endswith(shown)


@pytest.mark.parametrize(
    "package", ["pytorch_lightning", "accelerate", "transformers"]
)
def test_the_frameworks_also_train_the_hybrid(terminal, address, package):
    require(package)
    found = blocks(read("tests/python/docs/hybrid_frameworks.md"))
    (code,) = (x.code for x in found if f"import {package}" in x.code)
    code = f"import torch; torch.manual_seed(0)\n{code}"
    terminal.env["PARAMO_ADDRESS"] = address
    for wait in [terminal.start_python(code, WORKER=x) for x in "01"]:
        assert wait().endswith("[0, 1, 2, 3]\n")


@pytest.mark.parametrize(
    "page",
    [
        "attach",
        "tables",
        "python",
        "pytorch",
        "snapshots",
        "import_export",
        "collectives",
        "compression",
        "security",
        "federated",
        "models",
        "versions",
        "erasing",
        "retrieval",
        "data_position",
    ],
)
def test_examples_run_against_a_cluster(terminal, page):
    if "import torch" in guide(page):
        require("torch")
    with PatientCluster(shards=2) as cluster:
        terminal.env["PATH"] = f"{BUILD / 'bin'}:{os.defpath}"
        terminal.env["PARAMO_ADDRESS"] = cluster.address
        # torch_kafka_test.py runs the recipe for Kafka.
        terminal.follow(guide(page).partition("\n### Kafka\n")[0])


def test_the_daily_guide_trains_each_day_once(terminal, address):
    require("torch")
    days, program, commands, shown = blocks(read("docs/train/daily.md"))[:4]
    terminal.env["PARAMO_ADDRESS"] = address
    terminal.start_python(days.code)()
    output = ""
    for python, *words in map(shlex.split, commands.code.splitlines()):
        assert (python, words[0]) == ("python", program.title)
        arguments = f"__import__('sys').argv = {words}\n"
        output += terminal.start_python(arguments + program.code)()
    assert output == shown.code

    require("tensorboard")
    commands, convert = blocks(read("docs/train/daily.md"))[4:6]
    terminal.env["PATH"] = f"{BUILD / 'bin'}:{os.defpath}"
    terminal.follow(f"```sh\n{commands.code}```")
    loaded = terminal.start_python(convert.code + READ_CURVES)()
    assert loaded == "2026-12-28 640 20 True\n2026-12-29 320 10 True\n"


def test_the_daily_guide_undoes_a_day_under_ddp(terminal, address):
    require("torch")
    days, *_, program, commands, shown = blocks(read("docs/train/daily.md"))
    terminal.env["PATH"] = f"{BUILD / 'bin'}:{os.defpath}"
    terminal.env["PARAMO_ADDRESS"] = address
    terminal.start_python(days.code)()
    outputs = []
    for line in commands.code.splitlines():
        if not line.startswith("torchrun"):
            terminal.follow(f"```sh\n{line}\n```")
            continue
        words = [program.title, line.partition(f"2 {program.title} ")[2]]
        code = f"__import__('sys').argv = {words}\n{program.code}"
        with rank_environments(2) as envs:
            waits = [terminal.start_python(code, **env) for env in envs]
            outputs += "".join(wait() for wait in waits).splitlines(True)[-1:]
    assert "".join(outputs) == shown.code
    assert len(paramo.SnapshotStore(terminal.directory / "rows").list()) == 2


def test_the_language_model_gains_from_its_table_and_keeps_it(terminal):
    require("transformers")
    page = guide("language_model").replace("steps = 300", "steps = 50")
    page = page.replace("read(unseen)", "read(unseen)[::8]")
    module, *steps = blocks(page)
    (terminal.directory / module.title).write_text(module.code)
    terminal.env["PATH"] = f"{BUILD / 'bin'}:{os.defpath}"

    trained, generated, loaded = (
        terminal.start_python(f"__import__('sys').path.append('')\n{x.code}")()
        for x in steps
        if x.language == "python"
    )

    loss = re.compile(r"\d\.\d{3}")
    shown = steps[1].code + steps[-1].code
    assert loss.sub("N", trained + loaded) == loss.sub("N", shown)
    without, with_table, *again = map(float, loss.findall(trained + loaded))
    assert with_table < without - 0.1
    assert again == pytest.approx([with_table] * 2, abs=0.0015)
    assert re.fullmatch(r"b.raise Val.{10,}\n", generated)


def test_serving_examples_run_after_the_cluster_stops(terminal):
    require("torch")
    with PatientCluster(shards=2) as cluster:
        terminal.env["PARAMO_ADDRESS"] = cluster.address
        terminal.follow(BLOCK.search(read("docs/serve/versions.md"))[0])
    terminal.follow(read("docs/serve/serving.md"))


def test_gossip_examples_run_without_a_cluster(terminal):
    require("torch")
    terminal.follow(read("docs/strategies/gossip.md"))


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
