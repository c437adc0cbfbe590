"""Builds the Python API reference."""

import importlib
import inspect
import os
import subprocess
from pathlib import Path

import pytest

pytest.importorskip("pdoc")
pytest.importorskip("torch")


def test_the_reference_describes_every_exported_name(tmp_path):
    script = Path(os.environ["PARAMO_SOURCE"]) / "deploy/reference"
    subprocess.run([script, tmp_path], check=True, timeout=500)
    for package in ("paramo", "paramo.torch"):
        module = importlib.import_module(package)
        page = (tmp_path / f"{package.replace('.', '/')}.html").read_text()
        missing = [
            name
            for name in module.__all__
            if f'<section id="{name}"' not in page
            or not inspect.getdoc(getattr(module, name))
        ]
        assert not missing
    assert 'id="Table.pull"' in (tmp_path / "paramo.html").read_text()
