"""The declarations of the public C++ headers, from Clang's syntax tree.

A function has one entry for each number of arguments that it accepts, so a new
parameter with a default keeps the earlier entries.
"""

import json
import re
import shutil
import subprocess
from pathlib import Path

_FUNCTIONS = {
    "CXXConstructorDecl",
    "CXXConversionDecl",
    "CXXMethodDecl",
    "FunctionDecl",
}
_TEMPLATES = {"ClassTemplateDecl", "FunctionTemplateDecl"}


def read(source):
    root = source / "client/include"
    headers = sorted(root.glob("paramo/*.h"))
    text = subprocess.check_output(
        [_clang(), "-std=c++20", "-fsyntax-only", f"-I{root}", "-xc++", "-"]
        + ["-Xclang", "-ast-dump=json", "-Xclang", "-ast-dump-filter=paramo"],
        input="".join(f'#include "{x}"\n' for x in headers),
        text=True,
    )
    surface = {}
    for tree in re.findall(r"^\{$.*?^\}$", text, re.M | re.S):
        for name, detail in _declaration("", json.loads(tree)):
            surface[f"cpp {_short(name)}"] = _short(detail)
    return surface


def _clang():
    """The package of clang-tidy installs Clang beside it, outside PATH."""
    return Path(shutil.which("clang-tidy")).resolve().with_name("clang++")


def _declaration(scope, node):
    kind, name = node["kind"], node.get("name", "")
    if node.get("isImplicit") or node.get("explicitlyDeleted"):
        return
    if kind == "NamespaceDecl":
        if name in ("paramo", "sdk"):
            yield from _members(scope, node, "public")
    elif kind in _TEMPLATES:
        pattern = next(x for x in node["inner"] if "Parm" not in x["kind"])
        yield from _declaration(scope, pattern)
    elif kind == "CXXRecordDecl" and node.get("completeDefinition"):
        yield scope + name, "type"
        access = "private" if node["tagUsed"] == "class" else "public"
        yield from _members(f"{scope}{name}::", node, access)
    elif kind == "EnumDecl":
        yield from _enumerators(f"{scope}{name}::", node)
    elif kind in _FUNCTIONS and "previousDecl" not in node:
        yield from _calls(scope + name, node)
    elif kind in ("FieldDecl", "VarDecl", "TypeAliasDecl"):
        yield scope + name, node["type"]["qualType"]


def _members(scope, node, access):
    # Initializers of an aggregate depend on the order of its fields.
    is_aggregate = node.get("definitionData", {}).get("isAggregate")
    position = 0
    for member in node.get("inner", []):
        if member["kind"] == "AccessSpecDecl":
            access = member["access"]
        elif access == "public":
            for name, detail in _declaration(scope, member):
                if is_aggregate and member["kind"] == "FieldDecl":
                    position += 1
                    detail = f"field {position}, {detail}"
                yield name, detail


def _enumerators(scope, node):
    value = -1
    for member in node.get("inner", []):
        if member["kind"] == "EnumConstantDecl":
            given = re.search(r'"value": "(-?\d+)"', json.dumps(member))
            value = int(given[1]) if given else value + 1
            yield scope + member["name"], str(value)


def _calls(name, node):
    parameters = [
        x for x in node.get("inner", []) if x["kind"] == "ParmVarDecl"
    ]
    types = [x["type"]["qualType"] for x in parameters]
    result, _, rest = node["type"]["qualType"].partition("(")
    qualifiers = rest.rpartition(")")[2].replace(" noexcept", "")
    if node.get("storageClass") == "static":
        result = f"static {result}"
    required = sum("init" not in x for x in parameters)
    for count in range(required, len(types) + 1):
        yield f"{name}({', '.join(types[:count])}){qualifiers}", result.strip()


def _short(text):
    text = re.sub(r"\b(paramo|sdk|std)::", "", text)
    # An InputSpan is a span, and accepts every argument that a span accepts.
    return re.sub(r"\bInputSpan<(\w+)>", r"span<const \1>", text)
