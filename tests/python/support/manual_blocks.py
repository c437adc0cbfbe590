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


def patched(text, diff):
    """Applies a diff whose hunks are separated by lines of `@@`."""
    for hunk in diff.split("@@\n"):
        lines = hunk.splitlines(True)
        old, new = ("".join(x[1:] for x in lines if x[0] != y) for y in "+-")
        assert text.count(old) == 1
        text = text.replace(old, new)
    return text


def find_program(text, mark):
    """Returns the program with `mark`. A diff changes the preceding program."""
    programs = []
    for language, _, code in blocks(text):
        if language == "python":
            programs.append(code)
        elif language == "diff":
            programs.append(patched(programs[-1], code))
    (program,) = (x for x in programs if mark in x)
    return program
