"""Writes the names in a release's manual to tests/compat/surface.txt.

    PARAMO_BIN=RELEASE/bin PYTHONPATH=RELEASE/python:tests/python \\
        deploy/python tests/python/compat/record_surface.py COMMIT

RELEASE is a build of that commit. See docs/internals/compatibility.md.
"""

import re
import subprocess
import sys
import tempfile
from pathlib import Path

from surface import records

import paramo

ROOT = Path(__file__).parents[3]
DEVELOPER_FOLDERS = ("adr", "formats", "internals")
# A fenced block, an indented line or a span in backticks.
CODE = re.compile(r"^```.*?^```$|^    [^\n]*|`[^`]+`", re.M | re.S)
WORD = re.compile(r"--[\w-]+|\w+")
# The API reference shows these, or the manual links to the file that has them.
SHOWN_IN_FULL = ("python", "proto", "chart")


def read_manual(source):
    pages = [source / "README.md", *source.glob("docs/**/*.md")]
    return {
        page.stem: page.read_text()
        for page in pages
        if page.parent.name not in DEVELOPER_FOLDERS
    }


def collect_code_words(texts):
    code = (match for text in texts for match in CODE.findall(text))
    return {word for text in code for word in WORD.findall(text)}


def select_shown(entries, manual):
    """Keeps the entries whose last word the manual shows as code."""
    paragraphs = [x for text in manual.values() for x in text.split("\n\n")]
    about_cpp = [manual["cpp"], *(x for x in paragraphs if "C++" in x)]
    cpp_words = collect_code_words(about_cpp)
    words = collect_code_words(manual.values())

    def is_shown(entry):
        kind, last = entry.split()[0], WORD.findall(entry)[-1]
        shown = cpp_words if kind == "cpp" else words
        return kind in SHOWN_IN_FULL or last in shown

    return filter(is_shown, entries)


def main(commit):
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    with (
        tempfile.TemporaryDirectory() as directory,
        tempfile.TemporaryDirectory() as scratch,
    ):
        source, version = Path(directory), paramo.__version__
        subprocess.run(["tar", "-xC", source], input=archive, check=True)
        if version not in (source / "common/base/build.h").read_text():
            raise SystemExit(f"the build is {version}, which {commit} is not")
        entries = records.read_build(source, Path(scratch))
        lines = [
            f"# The names in the manual of release {version} ({commit}).",
            "# Written by tests/python/compat/record_surface.py.",
            *sorted(select_shown(entries, read_manual(source))),
        ]
    records.RECORD.write_text("".join(f"{line}\n" for line in lines))


if __name__ == "__main__":
    main(*sys.argv[1:])
