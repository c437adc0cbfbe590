"""The public surface of a release; see docs/internals/compatibility.md.

A surface is a dict from the name of an entry, whose first word is its kind, to
a detail such as a signature or a type. The detail may be empty.
"""
