"""Decides which changes of a surface break a program of an earlier release."""

import ast
from typing import NamedTuple

# A default that is not a literal. Its value is not compared.
COMPUTED = "..."
OR = " or "  # separates the signatures of a function with overloads
_BECOMES = {
    "function": {"function", "class"},
    "method": {"method", "classmethod", "staticmethod"},
    "classmethod": {"classmethod", "staticmethod"},
    "staticmethod": {"classmethod", "staticmethod"},
}


def find_breaks(old, new):
    """Returns the reason for each entry of `old` that `new` does not keep."""
    breaks = {}
    for name, was in old.items():
        now = new.get(name)
        if now is None:
            breaks[name] = "is gone"
        elif now != was and (reason := _RULES[name.split()[0]](was, now)):
            breaks[name] = reason
    return breaks


def _equal(was, now):
    return f"was `{was}` and is `{now}`"


def _superset(was, now):
    """The details list what is accepted. An empty list accepts anything."""
    if not now or (was and {*was.split("|")} <= {*now.split("|")}):
        return None
    return _equal(was, now)


def _flag(was, now):
    """The sources of a release do not tell what its flags take."""
    if not was or (now == "value" and was != "switch"):
        return None
    return _superset(was, now)


def _arguments(was, now):
    """The details have `x` for a required argument, `[x]` for another."""
    was, now = was.split(), now.split()
    if len(now) >= len(was) and now.count("x") <= was.count("x"):
        return None
    return _equal(" ".join(was), " ".join(now))


def _json(was, now):
    """A value that was only seen as null has no type."""
    return _equal(was, now) if was and now else None


def _python(was, now):
    old_kind, _, old_signature = was.partition(" ")
    new_kind, _, new_signature = now.partition(" ")
    if new_kind not in _BECOMES.get(old_kind, {old_kind}):
        return f"changed from {old_kind} to {new_kind}"
    if old_kind == "fields":  # programs unpack a named tuple
        return _equal(old_signature, new_signature)
    if not old_signature:
        return None
    reasons = [
        "; ".join(_call_breaks(_parse(old_signature), _parse(signature)))
        for signature in new_signature.split(OR)
    ]
    return all(reasons) and reasons[0]


class _Signature(NamedTuple):
    positional: list[str]
    keywords: list[str]  # of all parameters that can be passed by name
    defaults: dict[str, str]
    has_args: bool
    has_options: bool


def _parse(text):
    args = ast.parse(f"def f{text}: pass").body[0].args
    positional = [x.arg for x in args.posonlyargs + args.args]
    named = [x.arg for x in args.kwonlyargs]
    defaults = [
        *zip(positional[::-1], args.defaults[::-1], strict=False),
        *zip(named, args.kw_defaults, strict=True),
    ]
    return _Signature(
        positional,
        [x.arg for x in args.args] + named,
        {name: ast.unparse(value) for name, value in defaults if value},
        args.vararg is not None,
        args.kwarg is not None,
    )


def _call_breaks(old, new):
    """Yields the reasons why a call that `old` accepts may now fail."""
    # Parameters that only have a position may change their names.
    names = {x: x for x in old.keywords if x in new.keywords}
    for index, name in enumerate(old.positional):
        successor = new.positional[index : index + 1]
        if successor and name not in old.keywords:
            names[name] = successor[0]
        elif successor != [name]:
            yield f"`{name}` is no longer argument {index + 1}"
    # `**options` does not keep a name, because it would hide its removal.
    yield from (f"`{x}` is gone" for x in old.keywords if x not in names)
    for name, successor in names.items():
        was, now = old.defaults.get(name), new.defaults.get(successor)
        if was and not now:
            yield f"`{name}` is required"
        elif was and not _same_default(was, now):
            yield f"the default of `{name}` was {was} and is {now}"
    added = {*new.positional, *new.keywords} - {*names.values()}
    for name in sorted(added - {*new.defaults}):
        yield f"`{name}` is new and required"
    if old.has_args and not new.has_args:
        yield "`*args` is gone"
    if old.has_options and not (new.has_options or added):
        yield "`**options` is gone"


def _same_default(was, now):
    """None may replace a default that the function now chooses itself."""
    if was == COMPUTED or now == "None":
        return True
    return now != COMPUTED and ast.literal_eval(was) == ast.literal_eval(now)


_RULES = {
    "arguments": _arguments,
    "base": _equal,
    "chart": _superset,
    "cpp": _equal,
    "flag": _flag,
    "job": _superset,
    "json": _json,
    "metric": _equal,
    "proto": _equal,
    "python": _python,
}
