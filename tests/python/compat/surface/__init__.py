"""The public names of a release; see docs/internals/compatibility.md.

Each reader returns a set of entries, whose first word is their kind.
"""
