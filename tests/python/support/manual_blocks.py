"""The code blocks of the manual's pages."""

import os
import re
from pathlib import Path
from typing import NamedTuple

SOURCE = Path(os.environ["PARAMO_SOURCE"])
BLOCK = re.compile(
    r'^```(\w*)(?: title="([^"]*)")?\n(.*?)^```$', re.MULTILINE | re.DOTALL
)


class Block(NamedTuple):
    language: str
    title: str
    code: str


def read(page):
    return (SOURCE / page).read_text(encoding="utf-8")


def blocks(text):
    found = [Block(*groups) for groups in BLOCK.findall(text)]
    assert found, "the page has no code blocks"
    return found
