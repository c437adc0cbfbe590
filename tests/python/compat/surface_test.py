"""This build keeps the names that the last release's manual shows."""

import re
from pathlib import Path

import pytest
from surface import python_names, records, source_names

SOURCE = Path(__file__).parents[3]


def test_every_recorded_name_exists_or_has_an_upgrade_step(tmp_path):
    recorded = set(records.read_lines(records.RECORD))
    problems = records.list_problems(
        recorded - records.read_build(SOURCE, tmp_path),
        records.read_lines(records.BREAKS),
        (SOURCE / "CHANGELOG.md").read_text(),
    )
    assert not problems, "\n".join(["see compatibility.md", *problems])


def test_the_record_is_of_the_last_release():
    script = (SOURCE / "deploy/dev/upgrade").read_text()
    commit = re.search(r"^last_release=(\w+)", script, re.M)[1]
    assert f"({commit})" in records.RECORD.read_text().partition("\n")[0]


CHANGELOG = """# Changelog

## 2.0

- `Bags` is gone.
  Upgrade step: use `Bag`.
- `--tcp` is gone.

## 1.0

- `--udp` is gone. Upgrade step: delete the flag.
"""


@pytest.mark.parametrize(
    "breaks, problem",
    [
        (["python Bags* | `Bags`"], None),
        (["python Bags | `Bags`"], "python Bags.fetch is gone"),
        (["python Bags* | `Bags`", "job x | `Bags`"], "job x is not broken"),
        (["python Bags*"], "needs an item"),
        (["python Bags* | --tcp"], "needs an item"),
        (["python Bags* | --udp"], "needs an item"),
    ],
)
def test_a_break_needs_a_line_and_an_upgrade_step(breaks, problem):
    gone = {"python Bags", "python Bags.fetch"}
    found = records.list_problems(gone, breaks, CHANGELOG)
    assert [problem in x for x in found] == ([True] if problem else [])


PACKAGE = """
def connect(address, timeout=3, *, tls=None): pass
class _Base:
    def pull(self, keys): pass
class Store(_Base):
    def __init__(self, name): self.dim = 1
"""
HEADER = """namespace paramo::sdk {
enum class Mode { kOff, kOn };
class Table { public: int Pull(long key) const; private: int n_; };
}"""
PROTO = """syntax = "proto3"; message Row { uint64 key = 1; }
service Rows { rpc Get(Row) returns (Row); }"""
CHART = '{"properties": {"image": {"properties": {"tag": {}}}}}'
JOB = 'void Read(YamlMap& m) { m.Choice("kind", job.kind, {"mlp", "link"}); }'
# The reader, the path and the text of a small source tree of each kind.
TREES = {
    "python": (
        lambda source: python_names.read(source, ["p"]),
        "client/python/p/__init__.py",
        PACKAGE,
    ),
    "cpp": (source_names.read_headers, "client/include/paramo/a.h", HEADER),
    "proto": (
        source_names.read_serving_protocol,
        "proto/paramo/v1/serving.proto",
        PROTO,
    ),
    "chart": (
        source_names.read_chart,
        "deploy/helm/paramo/values.schema.json",
        CHART,
    ),
    "job": (source_names.read_job_keys, "worker/a.cc", JOB),
    "metric": (source_names.read_metrics, "server/a.cc", 'Add("paramo_rows")'),
}


@pytest.mark.parametrize(
    "kind, before, after, broken",
    [
        ("python", "=3,", "=3, retries=0,", []),
        ("python", "timeout=3, *", "*, timeout=3", ["p.connect(timeout at 2)"]),
        ("python", "tls=None", "ssl=None", ["p.connect(tls=)"]),
        ("python", "keys", "*, keys", ["p.Store.pull(keys at 1)"]),
        ("python", "self.dim", "self._dim", ["p.Store.dim"]),
        ("cpp", "int n_", "long m_", []),
        ("cpp", "public:", "", ["Table::Pull"]),
        ("cpp", "kOn", "kAuto", ["Mode::kOn"]),
        ("proto", "= 1;", "= 1; bool more = 2;", []),
        ("proto", "= 1", "= 2", ["Row.key = 1 TYPE_UINT64"]),
        ("proto", "Get", "Read", ["Rows/Get"]),
        ("chart", '"tag"', '"version"', ["image.tag"]),
        ("job", ', "link"', "", ["kind: link"]),
        ("metric", "paramo_rows", "paramo_keys", ["paramo_rows"]),
    ],
)
def test_an_edit_of_the_sources(tmp_path, kind, before, after, broken):
    read, name, text = TREES[kind]
    path = tmp_path / name
    path.parent.mkdir(parents=True)
    path.write_text(text)
    old = read(tmp_path)
    assert before in text
    path.write_text(text.replace(before, after))
    assert old - read(tmp_path) == {f"{kind} {name}" for name in broken}
