"""The names of the Python API reference. Both read the sources with griffe."""

import griffe

# The modules of deploy/dev/mkdocs/pages.py.
MODULES = ["paramo", "paramo.federated", "paramo.snapshot", "paramo.torch"]
# Programs get these from a call, so their constructors are not public.
RETURNED = """
    AliasChange Attached Cluster CreatedSnapshot Dense DensePart Future Group
    Job Models Pulled RestorePlan Site SnapshotInfo SnapshotProgress
    SnapshotSchedule SnapshotTable Table Version
""".split()
_KIND = griffe.ParameterKind


def read(source, modules=MODULES):
    package = griffe.load(
        modules[0],
        search_paths=[source / "client/python"],
        allow_inspection=False,
    )
    entries = set()
    for path in modules:
        module = package.modules_collection[path]
        for name in _list_exports(module):
            entries.update(_list_entries(f"{path}.{name}", module[name]))
    return {f"python {entry}" for entry in entries}


def _list_exports(module):
    if module.exports is not None:
        return [str(name) for name in module.exports]
    return [
        name
        for name, member in module.members.items()
        if name[0] != "_"
        and not member.is_alias
        and (member.is_class or member.is_function)
    ]


def _list_entries(path, target):
    yield path
    if target.is_attribute and target.parent.is_module:
        # `replicate = ReplicatedOptimizer` is another name of the class.
        classes = target.module.classes
        target = classes.get(str(target.value), target)
    if target.is_function:
        yield from _list_parameters(path, target)
    elif target.is_class:
        if target.name not in RETURNED:
            yield from _list_parameters(path, target)
        # The many error classes do not repeat the members of their base.
        is_error = any(x.name == "ParamoError" for x in target.mro())
        members = target.members if is_error else target.all_members
        for name, member in members.items():
            if name[0] != "_":
                yield from _list_entries(f"{path}.{name}", member)


def _list_parameters(path, target):
    """A parameter has one entry for its name and one for its position."""
    parameters = [x for x in target.parameters if x.name not in ("self", "cls")]
    for position, parameter in enumerate(parameters, 1):
        if parameter.kind in (_KIND.positional_or_keyword, _KIND.keyword_only):
            yield f"{path}({parameter.name}=)"
        if parameter.kind == _KIND.positional_or_keyword:
            yield f"{path}({parameter.name} at {position})"
