"""A Griffe extension that adapts the package's docstrings to Markdown."""

import re
from typing import Any

import griffe

DOCTEST = re.compile(r"^>>> .*(?:\n.+)*", re.MULTILINE)
# Markdown would read a pattern such as [a-z][0-9] as a link.
PATTERN = re.compile(r"(?<= )\[\S+\]\[\S+\]\*?")
# In "init, seed: ...", Griffe would take what follows a space for a type.
ARGUMENTS = re.compile(r"^    \w+(?:, \w+)+:", re.MULTILINE)
# What a reader writes in place of the tests' fixtures.
FIXTURES = {
    'getfixture("address")': '"host:port"',
    'getfixture("cluster")': "paramo.connect()",
}


class Docstrings(griffe.Extension):
    def on_instance(self, *, obj: griffe.Object, **_: Any) -> None:
        if obj.docstring is None:
            return
        text = PATTERN.sub(r"`\g<0>`", obj.docstring.value)
        text = ARGUMENTS.sub(lambda x: x[0].replace(", ", ",\xa0"), text)
        for fixture, shown in FIXTURES.items():
            text = text.replace(fixture, shown)
        obj.docstring.value = DOCTEST.sub(r"```pycon\n\g<0>\n```", text)
