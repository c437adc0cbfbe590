"""Reads the Python surface of a release from its sources, with griffe."""

import ast
import inspect
import textwrap

import griffe

from surface.python_import import PROTOCOLS, assigned_to_self, format_signature

# The modules of the API reference, and one that the examples import.
MODULES = [
    "paramo",
    "paramo.clicks",
    "paramo.federated",
    "paramo.snapshot",
    "paramo.torch",
]
# Programs get these from a call, so their constructors are not public.
RETURNED = """
    AliasChange Attached Cluster CreatedSnapshot Dense DensePart Future Group
    Job Models Pulled RestorePlan Site SnapshotInfo SnapshotProgress
    SnapshotSchedule SnapshotTable Table Version
""".split()
# Overrides of methods that only PyTorch calls.
_INTERNAL = {"profile_hook_step"}
_KINDS = {
    griffe.ParameterKind.positional_only: inspect.Parameter.POSITIONAL_ONLY,
    griffe.ParameterKind.positional_or_keyword: (
        inspect.Parameter.POSITIONAL_OR_KEYWORD
    ),
    griffe.ParameterKind.var_positional: inspect.Parameter.VAR_POSITIONAL,
    griffe.ParameterKind.keyword_only: inspect.Parameter.KEYWORD_ONLY,
    griffe.ParameterKind.var_keyword: inspect.Parameter.VAR_KEYWORD,
}


def read(directory, modules=MODULES):
    """`directory` contains the package."""
    package = griffe.load(
        modules[0], search_paths=[directory], allow_inspection=False
    )
    targets = {}
    for name in modules:
        try:
            module = package.modules_collection[name]
        except KeyError:  # a later release added it
            continue
        for member in _exports(module):
            targets[f"{name}.{member}"] = _resolve(module[member])
    exported = {target.path for target in targets.values()}
    surface, described = {}, set()
    for path, target in targets.items():
        surface[f"python {path}"] = _describe(target)
        if target.is_class and target.path not in described:
            described.add(target.path)
            surface |= _class_entries(path, target, exported)
    return surface


def _exports(module):
    if module.exports is not None:
        return [str(name) for name in module.exports]
    return [
        name
        for name, member in module.members.items()
        if name[0] != "_"
        and not member.is_alias
        and (member.is_class or member.is_function)
    ]


def _describe(target):
    if target.is_function:
        return f"function {_signature(target.parameters)}"
    if not target.is_class:
        return "attribute"
    method = _members(target).get("__init__")
    if method is None or target.name in RETURNED:
        return "class"
    return f"class {_signature(list(method.parameters)[1:])}"


def _class_entries(path, target, exported):
    surface = {}
    hidden = {x.name for x in target.mro() if x.path not in exported}
    for ancestor in target, *target.mro():
        for base in _bases(ancestor) - hidden - {"Generic", "NamedTuple"}:
            surface[f"base {path}({base})"] = ""
        if "NamedTuple" in _bases(ancestor):
            fields = ancestor.attributes.values()
            names = [x.name for x in fields if "property" not in x.labels]
            surface[f"python {path}._fields"] = f"fields {' '.join(names)}"
    members = {}
    # griffe misses assignments such as `self.a, self.b = pair`.
    for ancestor in [target] if _is_error(target) else [target, *target.mro()]:
        tree = ast.parse(textwrap.dedent(ancestor.source))
        members |= dict.fromkeys(assigned_to_self(tree), "attribute")
    for name, member in _members(target).items():
        members[name] = (
            "method" if name in PROTOCOLS else _member(_resolve(member))
        )
    return surface | {
        f"python {path}.{name}": detail
        for name, detail in members.items()
        if (name[0] != "_" and name not in _INTERNAL) or name in PROTOCOLS
    }


def _bases(target):
    return {str(x).partition("[")[0].rpartition(".")[2] for x in target.bases}


def _is_error(target):
    return any(x.name == "ParamoError" for x in target.mro())


def _members(target):
    """The many error classes do not repeat the members of their base."""
    return target.members if _is_error(target) else target.all_members


def _resolve(target):
    """Follows imports, and assignments such as `alias = Class`."""
    target = target.final_target if target.is_alias else target
    if target.is_attribute and isinstance(target.value, griffe.ExprName):
        other = target.parent.members.get(target.value.name)
        if other is not None and other is not target:
            return _resolve(other)
    return target


def _member(member):
    if member.is_class:
        return "class"
    if not member.is_function or _is_descriptor(member):
        return "attribute"
    if "staticmethod" in member.labels:
        return f"staticmethod {_signature(member.parameters)}"
    kind = "classmethod" if "classmethod" in member.labels else "method"
    return f"{kind} {_signature(list(member.parameters)[1:])}"


def _is_descriptor(function):
    """Whether a class of its module makes a property of the function."""
    classes = function.module.classes
    names = {str(x.value) for x in function.decorators} & classes.keys()
    return any("__get__" in classes[name].members for name in names)


def _signature(parameters):
    return format_signature(
        inspect.Parameter(x.name, _KINDS[x.kind], default=_default(x))
        for x in parameters
    )


def _default(parameter):
    if parameter.default is None or "variadic" in parameter.kind.value:
        return inspect.Parameter.empty
    try:
        return ast.literal_eval(str(parameter.default))
    except ValueError:
        return ...
