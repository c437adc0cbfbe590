"""Holds the numbered rules of the documents against the names of tests.

Usage: protocol_test.py SOURCE_DIR
"""

import pathlib
import re
import sys

DOCUMENTS = ("docs/internals/protocol.md", "docs/internals/replication.md")
RULE = re.compile(r"^- (\d\.\d+) ", re.MULTILINE)
TEST = re.compile(r"^TEST(?:_[FP])?\(\s*\w+,\s*Rule(\d)_(\d+)_\w+", re.MULTILINE)
TABLE_ROW = re.compile(r"^\| [^|]+ \| ((?:`\w+`(?:, )?)+) \|$", re.MULTILINE)


def main(source):
    documents = [(source / name).read_text() for name in DOCUMENTS]
    rules = {rule for text in documents for rule in RULE.findall(text)}
    tests = "".join(path.read_text()
                    for path in sorted((source / "tests").rglob("*_test.cc")))
    tested = {f"{a}.{b}" for a, b in TEST.findall(tests)}
    named = {name for row in TABLE_ROW.findall(documents[0])
             for name in re.findall(r"\w+", row)}
    wrong = [f"rule {rule} has no test: name one Rule{rule.replace('.', '_')}_..."
             for rule in sorted(rules - tested)]
    wrong += [f"tests name rule {rule}, which {DOCUMENTS[0]} does not have"
              for rule in sorted(tested - rules)]
    wrong += [f"{DOCUMENTS[0]} names the test {name}, which is not there"
              for name in sorted(named) if f", {name})" not in tests]
    if not rules or not named:
        wrong.append("no rules were found: has the documents' form changed?")
    print("\n".join(wrong) or f"{len(rules)} rules, each with a test")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main(pathlib.Path(sys.argv[1])))
