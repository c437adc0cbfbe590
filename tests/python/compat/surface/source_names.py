"""The public names that the other sources declare."""

import json
import re
import shutil
import subprocess
from pathlib import Path

from google.protobuf import descriptor_pb2

_JOB_KEY = (
    r"(?:\.(?:Text|Choice|Bool|Number|Duration|Int|Size|Map|List|Entries"
    r"|Find)\("
    r'|\bRead\w+\(\s*\w+,)\s*"([a-z][a-z0-9_]*)"(?:,\s*[\w.]+,\s*\{("[^}]*)\})?'
)
_CPP_SCOPES = {"CXXRecordDecl", "ClassTemplateDecl", "EnumDecl"}


def read_headers(source):
    """Returns the public declarations in Clang's syntax tree of the SDK."""
    root = source / "client/include"
    # The package of clang-tidy installs Clang beside it, outside PATH.
    clang = Path(shutil.which("clang-tidy-22")).resolve().with_name("clang++")
    text = subprocess.check_output(
        [clang, "-std=c++20", "-fsyntax-only", f"-I{root}", "-xc++", "-"]
        + ["-Xclang", "-ast-dump=json", "-Xclang", "-ast-dump-filter=paramo"],
        input="".join(f'#include "{x}"\n' for x in root.glob("paramo/*.h")),
        text=True,
    )
    trees = map(json.loads, re.findall(r"^\{$.*?^\}$", text, re.M | re.S))
    return {f"cpp {name}" for x in trees for name in _list_members("", x)}


def _list_members(scope, node):
    is_public = node.get("tagUsed") != "class"
    for member in node.get("inner", []):
        kind, name = member.get("kind", ""), member.get("name")
        if kind == "AccessSpecDecl":
            is_public = member["access"] == "public"
        elif kind == "NamespaceDecl":
            if name == "sdk":
                yield from _list_members(scope, member)
        elif is_public and name and not member.get("isImplicit"):
            if kind not in ("CXXConstructorDecl", "CXXDestructorDecl"):
                yield scope + name
            if kind in _CPP_SCOPES:
                is_template = kind == "ClassTemplateDecl"
                inner = scope if is_template else f"{scope}{name}::"
                yield from _list_members(inner, member)


def read_serving_protocol(source):
    """Generated clients also depend on the numbers and types of the fields."""
    data = subprocess.check_output(
        [
            "protoc",
            "--descriptor_set_out=/dev/stdout",
            "paramo/v1/serving.proto",
        ],
        cwd=source / "proto",
    )
    (file,) = descriptor_pb2.FileDescriptorSet.FromString(data).file
    entries = set(_list_fields("", file.message_type, file.enum_type))
    for service in file.service:
        entries |= {f"{service.name}/{rpc.name}" for rpc in service.method}
    return {f"proto {entry}" for entry in entries}


def _list_fields(scope, messages, enums):
    for enum in enums:
        yield from (f"{scope}{x.name} = {x.number}" for x in enum.value)
    for message in messages:
        inner = f"{scope}{message.name}."
        for field in message.field:
            label = "repeated " * (field.label == field.LABEL_REPEATED)
            kind = field.type_name or field.Type.Name(field.type)
            yield f"{inner}{field.name} = {field.number} {label}{kind}"
        yield from _list_fields(inner, message.nested_type, message.enum_type)


def read_chart(source):
    """Helm refuses values that the schema lacks, so it lists all of them."""
    path = source / "deploy/helm/paramo/values.schema.json"
    schema = json.loads(path.read_text())
    paths = _list_values("", schema, schema.get("definitions"))
    return {f"chart {path}" for path in paths}


def _list_values(scope, node, definitions):
    while "$ref" in node:
        node = definitions[node["$ref"].rpartition("/")[2]]
    for key, child in node.get("properties", {}).items():
        yield scope + key
        yield from _list_values(f"{scope}{key}.", child, definitions)


def read_job_keys(source):
    """The entries have no path, because the keys are read map by map."""
    entries = set()
    for text in _read_files(source, "common", "worker"):
        if "YamlMap" in text:
            for key, choices in re.findall(_JOB_KEY, text):
                entries.add(f"job {key}")
                for choice in re.findall(r'"([^"]+)"', choices):
                    entries.add(f"job {key}: {choice}")
    return entries


def read_metrics(source):
    """Skips the readers of metrics, which could name one that is gone."""
    common = "common/metrics", "common/tls", "common/transport"
    return {
        f"metric {name}"
        for text in _read_files(source, "client/loading", "server", *common)
        for name in re.findall(r'"(paramo_[a-z0-9_]+)"', text)
    }


def _read_files(source, *folders):
    for folder in folders:
        yield from (x.read_text() for x in (source / folder).rglob("*.cc"))
