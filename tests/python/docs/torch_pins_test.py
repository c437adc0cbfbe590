"""The manual and the images install a tested release of PyTorch."""

import re

import pytest
from support.manual_blocks import SOURCE

private = pytest.importorskip("paramo.torch").private

FILES = (
    "README.md",
    "docs/**/*.md",
    "deploy/**/*.md",
    "deploy/**/Dockerfile",
    "client/python/examples/*.py",
)


def test_each_installation_pins_the_newest_tested_release():
    wanted = "torch=={}.{}.*".format(*private.NEWEST_TESTED)
    installs = re.compile(r"pip install [^`\n]*?\b(torch\b[=<>.*\d]*)")
    found = [
        (path, pin)
        for pattern in FILES
        for path in SOURCE.glob(pattern)
        for pin in installs.findall(path.read_text())
    ]
    assert found
    assert [path for path, pin in found if pin != wanted] == []
