"""Looks up recorded Python names in the imported package."""

import ast
import functools
import inspect
import pkgutil
import sys
import typing

from surface.rules import COMPUTED, OR

# Python calls these methods, so only their presence is recorded.
PROTOCOLS = {
    f"__{name}__"
    for name in "await call contains enter exit getitem iter len next".split()
}


def look_up(names):
    """Returns the entries among `names` that exist, in their present form."""
    surface = {}
    for name in names:
        kind, _, path = name.partition(" ")
        if kind in ("python", "base"):
            try:
                surface[name] = (_base if kind == "base" else _describe)(path)
            except (AttributeError, ImportError):
                continue
    return surface


def format_signature(parameters):
    """Leaves out the annotations, and the names of `*args` and `**options`."""
    variadic = {
        inspect.Parameter.VAR_POSITIONAL: "args",
        inspect.Parameter.VAR_KEYWORD: "options",
    }
    plain = [
        inspect.Parameter(
            variadic.get(x.kind, x.name), x.kind, default=_literal(x.default)
        )
        for x in parameters
    ]
    return str(inspect.Signature(plain)).replace("=Ellipsis", f"={COMPUTED}")


def assigned_to_self(tree):
    names = set()
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(ast.Name("self"), name, ast.Store()):
                names.add(name)
    return names


def _literal(value):
    if value is inspect.Parameter.empty:
        return value
    try:
        return ast.literal_eval(repr(value))
    except (SyntaxError, ValueError):
        return ...


def _base(path):
    name, _, base = path.removesuffix(")").partition("(")
    if base not in [x.__name__ for x in pkgutil.resolve_name(name).__mro__]:
        raise AttributeError(base)
    return ""


def _describe(path):
    parent, _, name = path.rpartition(".")
    owner = pkgutil.resolve_name(parent)
    if inspect.isclass(owner):
        return _member(owner, name)
    if not inspect.ismodule(owner):
        raise AttributeError(name)
    target = getattr(owner, name)
    if typing.get_origin(target) or not callable(target):
        return "attribute"
    if inspect.isclass(target):
        return f"class {_signatures(target.__init__, skip=1)}"
    return f"function {_signatures(target)}"


def _member(owner, name):
    if name == "_fields":
        return f"fields {' '.join(owner._fields)}"
    ancestors = [x for x in owner.__mro__ if name in vars(x)]
    if not ancestors:
        if any(name in _instance_attributes(x) for x in owner.__mro__):
            return "attribute"
        raise AttributeError(name)
    member = vars(ancestors[0])[name]
    if isinstance(member, staticmethod | classmethod):
        return f"{type(member).__name__} {_signatures(getattr(owner, name))}"
    if inspect.isclass(member):
        return "class"
    if callable(member):
        return f"method {_signatures(member, skip=1)}"
    return "attribute"


def _signatures(function, skip=0):
    """Overloads declare the calls that a function tells apart at run time."""
    forms = [function]
    if inspect.isfunction(function):
        forms += typing.get_overloads(function)
    return OR.join(
        format_signature([*inspect.signature(x).parameters.values()][skip:])
        for x in forms
    )


@functools.cache
def _instance_attributes(owner):
    """Returns the names that the class declares or assigns to `self`."""
    names = set(inspect.get_annotations(owner))
    for node in _statements(sys.modules[owner.__module__]):
        if isinstance(node, ast.ClassDef) and node.name == owner.__name__:
            names |= assigned_to_self(node)
    return names


@functools.cache
def _statements(module):
    try:
        return ast.parse(inspect.getsource(module)).body
    except (OSError, TypeError):  # it is not written in Python
        return []
