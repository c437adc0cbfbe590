"""This build keeps the public surface of every release."""

import importlib
import json
from pathlib import Path

import pytest
from surface import (
    flags,
    headers,
    literals,
    outputs,
    python_import,
    python_source,
    records,
    schemas,
)
from surface.rules import find_breaks

import paramo

SOURCE = Path(__file__).parents[3]


def check_releases(surface, *kinds):
    breaks = []
    for release in records.releases():
        recorded = of_kinds(records.read(release), kinds)
        for name, reason in find_breaks(recorded, surface).items():
            breaks.append(f"{release}: {name}: {reason}")
    assert of_kinds(latest_record(), kinds)
    assert not breaks, "\n".join(["see compatibility.md", *breaks])


def of_kinds(surface, kinds):
    return {k: v for k, v in surface.items() if k.split()[0] in kinds}


def latest_record():
    return records.surface_of(records.releases()[-1])


def test_every_earlier_minor_release_has_a_record():
    major, minor, _ = paramo.__version__.split(".")
    earlier = {f"{major}.{number}.0" for number in range(1, int(minor))}
    assert earlier <= set(records.releases())


def test_python_names_and_signatures():
    pytest.importorskip("torch", reason="torch is not installed")
    check_releases(python_import.look_up(latest_record()), "python", "base")


def test_cpp_declarations():
    check_releases(headers.read(SOURCE), "cpp")


def test_proto_fields_and_rpcs():
    check_releases(schemas.read_protos(SOURCE), "proto")


def test_chart_values():
    check_releases(schemas.read_chart(SOURCE), "chart")


def test_job_file_keys():
    check_releases(literals.read_job_keys(SOURCE), "job")


def test_flags_and_arguments():
    check_releases(literals.with_wildcards(flags.read()), "flag", "arguments")


def test_json_keys_and_metrics(tmp_path):
    surface = literals.with_wildcards(outputs.read(tmp_path))
    surface |= literals.read_metrics(SOURCE) | literals.read_json_keys(SOURCE)
    check_releases(surface, "json", "metric")


def test_release_0_4_0_broke_replicate():
    old, new = records.surface_of("0.3.0"), records.surface_of("0.4.0")
    assert find_breaks(of_kinds(old, ["python"]), new) == {
        "python paramo.torch.replicate": "changed from class to function"
    }


def test_a_record_has_only_the_changes_of_its_release(tmp_path):
    first = {"job a": "", "cpp f()": "int", "cpp g()": "int"}
    second = first | {"cpp g()": "long", "job b": ""}
    records.write("0.9.0", ["a header"], first, tmp_path)
    records.write("0.10.0", [], second, tmp_path)
    assert (tmp_path / "0.10.0.txt").read_text() == "cpp g() = long\njob b\n"
    assert records.surface_of("0.9.0", tmp_path) == first
    assert records.surface_of("0.10.0", tmp_path) == second
    with pytest.raises(FileExistsError):
        records.write("0.9.0", [], second, tmp_path)


PACKAGE = """
from typing import NamedTuple, overload
from .other import moved
__all__ = ["Error", "Pair", "Store", "connect", "moved", "train"]
def connect(address, timeout=3, *, tls=None): pass
def train(model, **options): pass
class Error(KeyError): pass
class Pair(NamedTuple):
    key: int
class _Computed:
    def __init__(self, read): self.read = read
    def __get__(self, instance, owner): return self.read(instance)
class Base:
    @_Computed
    def rank(self): return 0
class Store(Base):
    def __init__(self, name): self.dim = 1
    def __len__(self): return 0
    def pull(self, keys): pass
"""
CONNECT = "def connect(address, timeout=3, *, tls=None): pass"
AS_CLASS = "class connect:\n def __init__(self, address, timeout=3, tls=None):0"
PULL = "    def pull(self, keys): pass\n"


@pytest.fixture
def python_breaks(tmp_path, monkeypatch):
    """Records PACKAGE, and returns the breaks of an edited copy."""
    name = tmp_path.name  # Python keeps modules and overloads by name

    def write(folder, text, other):
        package = tmp_path / folder / name
        package.mkdir(parents=True)
        (package / "__init__.py").write_text(text.replace("other", other))
        (package / f"{other}.py").write_text("def moved(): pass")
        return package.parent

    def find(*edits):
        old = python_source.read(write("old", PACKAGE, "other"), [name])
        text = PACKAGE
        for before, after in edits:
            assert before in text
            text = text.replace(before, after, 1)
        monkeypatch.syspath_prepend(write("new", text, "elsewhere"))
        importlib.import_module(name)
        return find_breaks(old, python_import.look_up(old))

    return find


@pytest.mark.parametrize(
    "edits",
    [
        [("timeout=3,", "timeout=3.0, retries=0,")],
        [("*, tls", "tls")],
        [("timeout=3", "timeout=None")],
        [(CONNECT, f"@overload\n{CONNECT}\ndef connect(*args, **kw): pass")],
        [("**options", "*, workers=1")],
        [(CONNECT, AS_CLASS)],
        [(PULL, ""), ("class Base:\n", f"class Base:\n{PULL}")],
        [("self.dim = 1", "pass\n    dim = property(lambda self: 1)")],
        [("@_Computed", "@property")],
        [("(KeyError)", "(KeyError, ValueError)")],
    ],
)
def test_a_compatible_python_change_passes(python_breaks, edits):
    assert python_breaks(*edits) == {}


@pytest.mark.parametrize(
    "before, after, name, reason",
    [
        ("import moved", "import moved as x", "moved", "is gone"),
        ("address, timeout", "host, timeout", "connect", "`address` is gone"),
        ("timeout=3, *", "x=0, timeout=3, *", "connect", "no longer argument"),
        ("timeout=3, *", "*, timeout=3", "connect", "no longer argument 2"),
        ("timeout=3", "timeout", "connect", "`timeout` is required"),
        ("timeout=3", "timeout=4", "connect", "was 3 and is 4"),
        ("tls=None", "tls=None, x", "connect", "`x` is new and required"),
        ("*, tls=None", "**options", "connect", "`tls` is gone"),
        (", **options", "", "train", "`**options` is gone"),
        ("class Error(KeyError)", "def Error()", "Error", "class to function"),
        ("(KeyError)", "(Exception)", "Error(KeyError)", "is gone"),
        ("key: int", "key: int; x: int = 0", "Pair._fields", "is `key x`"),
        ("self, name", "self, name, dim", "Store", "`dim` is new"),
        ("self.dim", "self._dim", "Store.dim", "is gone"),
        ("__len__", "size", "Store.__len__", "is gone"),
        ("def pull", "@property\n    def pull", "Store.pull", "to attribute"),
    ],
)
def test_a_python_break_is_found(python_breaks, before, after, name, reason):
    breaks = python_breaks((before, after))
    found = {key.partition(".")[2]: x for key, x in breaks.items()}
    assert reason in found[name]


PROTO = """syntax = "proto3"; package paramo.v1;
enum Mode { OFF = 0; ON = 1; }
message Row { uint64 key = 1; repeated float values = 2; }
service Rows { rpc Get(Row) returns (Row); }
"""
HEADER = """namespace paramo {
enum class Mode { kOff, kOn };
struct Spec { int dim = 0; bool sync = false; };
class Table { public: int Pull(long key, int k = 1) const; private: int n_; };
}"""
CHART = """{"properties": {"image": {"type": "object", "properties": {
"tag": {"type": "string"}, "pull": {"enum": ["Always", "Never"]}}}}}"""
JOB = """void Read(YamlMap& m) { m.Int("epochs", job.epochs);
m.Choice("kind", job.kind, {"mlp", "link"}); }"""
# The reader, the path and the text of a small source tree of each kind.
TREES = {
    "proto": (schemas.read_protos, "proto/paramo/v1/a.proto", PROTO),
    "cpp": (headers.read, "client/include/paramo/a.h", HEADER),
    "chart": (
        schemas.read_chart,
        "deploy/helm/paramo/values.schema.json",
        CHART,
    ),
    "job": (literals.read_job_keys, "worker/a.cc", JOB),
    "metric": (
        literals.read_metrics,
        "server/a.cc",
        'metrics.AddGauge("paramo_rows", "");',
    ),
    "json": (
        literals.read_json_keys,
        "client/cli/a.cc",
        'Records records({"table", "dim"});',
    ),
    "flag": (
        literals.read_flags,
        "server/a.cc",
        'Config config("paramo-server", ""); config.Int("threads", n);',
    ),
}


@pytest.mark.parametrize(
    "kind, before, after, broken",
    [
        ("proto", "= 2;", "= 2; bool more = 3;", []),
        ("proto", "key = 1", "key = 3", ["Row.key"]),
        ("proto", "uint64", "sint64", ["Row.key"]),
        ("proto", "repeated ", "", ["Row.values"]),
        ("proto", "ON = 1", "ON = 2", ["Mode.ON"]),
        ("proto", "returns (", "returns (stream ", ["Rows/Get"]),
        ("cpp", "k = 1", "k = 1, int more = 0", []),
        ("cpp", "int n_", "long m_", []),
        ("cpp", "false;", "false; int more = 0;", []),
        ("cpp", "k = 1", "k", ["Table::Pull(long) const"]),
        ("cpp", "0; bool", "0; int more = 0; bool", ["Spec::sync"]),
        ("cpp", "kOn", "kOn = 2", ["Mode::kOn"]),
        ("chart", '"Never"', '"Never", "IfNotPresent"', []),
        ("chart", ', "Never"', "", ["image.pull"]),
        ("chart", '"tag"', '"version"', ["image.tag"]),
        ("chart", '"string"', '"integer"', ["image.tag"]),
        ("job", '"link"', '"link", "deepfm"', []),
        ("job", ', "link"', "", ["kind: link"]),
        ("job", '"epochs"', '"passes"', ["epochs"]),
        ("metric", "paramo_rows", "paramo_keys", ["* paramo_rows"]),
        ("json", '"dim"', '"width"', ["* dim"]),
        ("flag", '"threads"', '"cpus"', ["paramo-server --threads"]),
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
    breaks = find_breaks(old, read(tmp_path))
    assert list(breaks) == [f"{kind} {name}" for name in broken]


HELP = """Usage: paramo x TABLE [FLAGS]

  --dim N                  floats of a row
  --output table|json      form of the answer
  --yes                    confirm
"""
METRICS = '# TYPE paramo_rows gauge\nparamo_rows{table="a"} 1\n'
JSON = '{"tables": [{"dim": 1, "error": null}]}'
# The reader and the text of each kind of output.
OUTPUTS = {
    "help": (lambda text: flags.parse("x", text), HELP),
    "metrics": (lambda text: outputs.metrics("x", text), METRICS),
    "json": (lambda text: outputs.json_keys("x", json.loads(text)), JSON),
}


@pytest.mark.parametrize(
    "kind, before, after, broken",
    [
        ("help", "table|json", "table|json|csv", []),
        ("help", "TABLE", "TABLE [KEY]", []),
        ("help", "TABLE", "TABLE KEY", ["arguments x"]),
        ("help", "--dim", "--width", ["flag x --dim"]),
        ("help", "table|json", "table|csv", ["flag x --output"]),
        ("help", "--yes", "--yes TEXT", ["flag x --yes"]),
        ("metrics", '"a"', '"b",shard="1"', []),
        ("metrics", "gauge", "counter", ["metric x paramo_rows"]),
        ("metrics", "table", "name", ["metric x paramo_rows{table}"]),
        ("json", "null", '"", "rows": 2', []),
        ("json", "dim", "width", ["json x .tables[].dim"]),
        ("json", "1", '"1"', ["json x .tables[].dim"]),
    ],
)
def test_an_edit_of_an_output(kind, before, after, broken):
    read, text = OUTPUTS[kind]
    assert before in text
    breaks = find_breaks(read(text), read(text.replace(before, after)))
    assert list(breaks) == broken
