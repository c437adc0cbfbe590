"""deploy/site builds the manual with search and the API reference."""

import html
import json
import re
import shutil
import subprocess

import pytest
from support.manual_blocks import SOURCE, read

import paramo

pytest.importorskip("mkdocs")


def build(checkout, site):
    command = [checkout / "deploy/site", site]
    return subprocess.run(command, capture_output=True, text=True, timeout=500)


def test_the_site_has_the_manual_the_examples_and_every_name(tmp_path):
    result = build(SOURCE, tmp_path)
    assert result.returncode == 0, result.stderr

    index = json.loads((tmp_path / "search/search_index.json").read_text())
    texts = {entry["location"]: entry["text"] for entry in index["docs"]}
    assert "rollback" in texts["docs/start/tutorial.html#roll-back"]
    exports = read("client/python/paramo/torch/__init__.py").split("__all__")[1]
    for module, names in [
        ("paramo", [*paramo.__all__, "Table.pull"]),
        ("paramo.torch", re.findall(r'"(\w+)"', exports)),
    ]:
        for name in names:
            text = texts[f"api/{module}.html#{module}.{name}"]
            assert "<p>" in text, f"{name} has no docstring and no base class"

    example = "client/python/examples/recommender.py"
    page = (tmp_path / f"{example}.html").read_text()
    assert read(example) in html.unescape(re.sub("<[^>]*>", "", page))


def test_broken_links_fail_the_build(tmp_path):
    shutil.copytree(SOURCE / "deploy", tmp_path / "deploy")
    package = tmp_path / "client/python/paramo"
    package.mkdir(parents=True)
    for module in "__init__", "torch", "federated", "snapshot":
        (package / f"{module}.py").touch()
    links = "[a](#a) [b](absent.py) [c](README.md#absent)"
    (tmp_path / "README.md").write_text(f"# A\n\n{links}\n")

    result = build(tmp_path, tmp_path / "site")

    file, anchor = re.findall("WARNING.*", result.stderr)
    assert "absent.py" in file and "README.md#absent" in anchor
    assert result.returncode


def test_a_directory_with_other_files_is_left_alone(tmp_path):
    (tmp_path / "notes").touch()
    assert "has other files" in build(SOURCE, tmp_path).stderr
    assert [x.name for x in tmp_path.iterdir()] == ["notes"]
