"""Compares the Python package's stack inspections with the list of them."""

import ast
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

PACKAGE = Path("client/python/paramo")
CALLERS = PACKAGE / "torch/callers.py"
LIST = Path("deploy/dev/checks/inspections.txt")
# The functions and attributes through which Python gives access to frames.
FRAME_NAMES = {
    "_current_frames",
    "_getframe",
    "_getframemodulename",
    "currentframe",
    "extract_stack",
    "f_back",
    "f_code",
    "f_globals",
    "f_locals",
    "format_stack",
    "getouterframes",
    "gi_frame",
    "inspect.stack",
    "inspect.trace",
    "tb_frame",
    "walk_stack",
}

Use = tuple[str, str]  # a file of the package, and a function of callers.py


def check_inspections() -> bool:
    """Prints the findings, and returns whether there are none."""
    findings = list(find_problems())
    for finding in findings:
        print(finding)
    return not findings


def find_problems() -> Iterator[str]:
    functions = functions_of_callers()
    found = Counter[Use]()
    for path in sorted(set(PACKAGE.rglob("*.py")) - {CALLERS}):
        for line, owner, name in references(path):
            if FRAME_NAMES & {name, f"{owner}.{name}"}:
                yield f"{path}:{line}: only {CALLERS} may use {name}"
            elif owner == "callers" and name in functions:
                found[str(path.relative_to(PACKAGE)), name] += 1
    listed = Counter[Use]()
    for file, function, calls, guide in entries():
        listed[file, function] += int(calls)
        if not Path(guide).is_file():
            yield f"{LIST}: the guide {guide} does not exist"
    for file, function in found - listed:
        yield (
            f"{PACKAGE / file}: new stack inspection callers.{function}; take "
            f"an argument or refuse instead, or see {LIST}"
        )
    for file, function in listed - found:
        yield f"{LIST}: stale entry for {function} in {file}"


def functions_of_callers() -> set[str]:
    body = ast.parse(CALLERS.read_text()).body if CALLERS.exists() else []
    return {x.name for x in body if isinstance(x, ast.FunctionDef)}


def references(path: Path) -> Iterator[tuple[int, str, str]]:
    """Yields the line, the owner and the name of each attribute, and of each
    use of an imported name. An owner is the last part of a dotted name."""
    nodes = list(ast.walk(ast.parse(path.read_text())))
    imported = {}
    for node in nodes:
        if isinstance(node, ast.Import | ast.ImportFrom):
            for alias in node.names:
                module = getattr(node, "module", None) or ""
                *_, owner, name = f"{module}.{alias.name}".split(".")
                imported[alias.asname or alias.name] = owner, name
    for node in nodes:
        if isinstance(node, ast.Attribute):
            owner = getattr(node.value, "id", getattr(node.value, "attr", ""))
            yield node.lineno, imported.get(owner, ("", owner))[1], node.attr
        elif isinstance(node, ast.Name) and node.id in imported:
            yield node.lineno, *imported[node.id]


def entries() -> Iterator[list[str]]:
    for line in LIST.read_text().splitlines() if LIST.exists() else ():
        if fields := line.partition("#")[0].split():
            yield fields
