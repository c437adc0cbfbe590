"""Immutable, numbered model versions, and aliases. See docs/serve/versions.md.

A `version` argument is a number, a `Version`, an alias or "latest". Every
operation can raise:

    NotFound: the store has no such model, version or alias.
    InvalidArgument: a malformed alias, URL, metric or note, or a `Version` of
        another model or store.
    DataLoss: a damaged file, which the message names.
    PermissionDenied, Unavailable: the store refuses or does not respond.
    FailedPrecondition: a change, if the store ignores conditional writes.
"""

from __future__ import annotations

import builtins
import dataclasses
import math
import numbers
import os
import sys
import warnings
from collections.abc import Callable, Collection, Mapping
from typing import Any, SupportsFloat

from paramo import _core as core
from paramo.errors import InvalidArgument
from paramo.snapshot import Location

Metrics = Mapping[str, SupportsFloat]


@dataclasses.dataclass(frozen=True)
class Version:
    """A model at one step."""

    number: int  # from 1; never reused
    step: int | None
    created: float  # seconds since 1970
    metrics: dict[str, float]
    notes: str
    aliases: list[str]  # that pointed to it when it was read
    rows: int
    bytes: int  # of all files that it needs
    new_bytes: int  # of the files that it added
    snapshot: str  # its name in `SnapshotStore(snapshot_url)`
    snapshot_url: str
    run: str | None = None  # the label of the run that trained it
    # Of the days that jobs with `release` have trained: the last 31, oldest
    # first, and the number of all.
    days: list[str] = dataclasses.field(default_factory=list)
    day_count: int = 0


@dataclasses.dataclass(frozen=True)
class AliasChange:
    """One change of an alias."""

    alias: str
    action: str  # "promote", "rollback" or "remove"
    previous: int | None
    version: int | None
    time: float  # seconds since 1970
    notes: str
    # From `promote` and `rollback` only: the shapes that differ between the two
    # versions, or why they could not be compared.
    warnings: tuple[str, ...] = dataclasses.field(default=(), compare=False)
    # From `promote` only: says that the gate could check nothing.
    notice: str = dataclasses.field(default="", compare=False)


Reference = int | str | Version


class Versions:
    """The versions of one model in a directory or in s3://BUCKET/PREFIX.

    It needs no cluster. Each change is atomic, also between processes.
    """

    def __init__(self, model: str, store: Location) -> None:
        self.model, self.store = model, _url(store)
        self._core = core.ModelVersions(_text("the model", model), self.store)

    def list(self) -> builtins.list[Version]:
        """Returns the versions, oldest first."""
        return [version_of(info) for info in self._core.all()]

    def get(self, version: Reference) -> Version:
        """Returns one version."""
        return version_of(self._core.get(self._reference(version)))

    def days(self, version: Reference) -> builtins.list[str]:
        """Returns all days that a version has, oldest first."""
        return self._core.days(self._reference(version))

    def aliases(self) -> dict[str, int]:
        """Returns the number of each alias's version."""
        return {alias: x.number for x in self.list() for alias in x.aliases}

    def history(self) -> builtins.list[AliasChange]:
        """Returns the last 1,000 changes of all aliases, oldest first."""
        return [_change_of(change) for change in self._core.history()]

    def promote(
        self,
        version: Reference,
        alias: str = "production",
        *,
        notes: str = "",
        force: bool = False,
        change_days: bool = False,
    ) -> AliasChange:
        """Creates or moves an alias. `notes` are recorded with the change.

        Like `rollback`, it warns if a parameter or buffer has another shape
        than in the alias's previous version, or exists in only one of the two.

        Raises:
            FailedPrecondition: without `force`, the gate refuses the version
                (docs/serve/versions.md#the-gate). The message has the figures.
                Without `change_days`, the version lacks a day that the alias
                has, or has a day that was rolled back.
        """
        options = _alias_options(alias, notes, force, change_days)
        return _change_of(self._core.promote(self._reference(version), options))

    def rollback(
        self,
        alias: str = "production",
        *,
        notes: str = "",
        to: Reference | None = None,
    ) -> AliasChange:
        """Undoes the alias's last promotion, or all since that of `to`.

        Raises:
            FailedPrecondition: the alias has no such earlier version.
        """
        number = 0 if to is None else self.get(to).number
        options = _alias_options(alias, notes, to=number)
        return _change_of(self._core.rollback(options))

    def unalias(self, alias: str) -> AliasChange:
        """Removes an alias, so that retention may delete its versions."""
        return _change_of(self._core.unalias(_alias_options(alias, "")))

    def prune(self, keep: int) -> builtins.list[int]:
        """Deletes all but the newest `keep` versions, once; 0 keeps all.

        Each alias also keeps its version, and the one that `rollback` would
        return to. Returns the numbers of the deleted versions.
        """
        return self._core.prune(_count(keep))

    def retain(self, keep: int) -> builtins.list[int]:
        """Prunes now, and makes each later publish do the same."""
        return self._core.retain(_count(keep))

    def copy(self, version: Reference, to: Location) -> Version:
        """Copies a version to the store `to`, and returns it as listed there.

        It keeps its number unless that store has reached the number, and then
        gets the next one. The aliases and other versions of that store
        stay as they are. Calling it again resumes or repairs the copy.
        """
        return version_of(self._core.copy(self._reference(version), _url(to)))

    def __repr__(self) -> str:
        return f"paramo.Versions({self.model!r}, {self.store!r})"

    def _reference(self, version: Reference) -> str:
        if isinstance(version, numbers.Integral | int | str):
            return _text("version", str(version))
        if not isinstance(version, Version):
            raise _invalid("version", version, "a number or an alias")
        if (own := self.get(version.number)).snapshot != version.snapshot:
            raise InvalidArgument(
                f"version {version.number} from {version.snapshot_url} is "
                f"not the version {own.number} that {own.snapshot_url} holds",
                action="use a model's versions",
                hint="check the model's name and the store",
            )
        return str(version.number)


class PublishRequest:
    """The arguments of one publish, checked and copied."""

    def __init__(
        self,
        store: Location | None,
        metrics: Metrics | None,
        notes: str,
        keep: int | None,
        make_default: bool,
        allow_non_finite: Collection[str],
        force: bool = False,
        continuous: bool = False,
    ) -> None:
        if not isinstance(metrics, Mapping | None):
            raise _invalid("metrics", metrics, "a dict of numbers")
        names = allow_non_finite
        if isinstance(names, str) or not isinstance(names, Collection):
            raise _invalid("allow_non_finite", names, "a list of names")
        self.store = "" if store is None else _url(store)
        self.allow_non_finite = [_text("a tensor's name", x) for x in names]
        self._consent = bool(force), bool(continuous)
        self._metrics = {
            _text("a metric's name", name): _number(name, value)
            for name, value in (metrics or {}).items()
        }
        self._arguments = (
            _text("notes", notes),
            None if keep is None else _count(keep),
            bool(make_default),
        )

    @property
    def metrics(self) -> Mapping[str, float]:
        return self._metrics

    def drop_non_finite_metrics(self) -> None:
        """Warns of each, because the registry holds only finite numbers."""
        for name, value in list(self._metrics.items()):
            if not math.isfinite(value):
                del self._metrics[name]
                message = f"metric {name!r} is {value}, so the version omits it"
                warnings.warn(message, RuntimeWarning, stacklevel=3)

    def run(
        self,
        cluster: core.Cluster,
        model: str,
        before_cut: Callable[[str | None], bool] | None = None,
    ) -> Version:
        """`before_cut` gets what the cut waits for, and None once it is made.

        It cancels the publish by returning False.
        """
        options = self._metrics, *self._arguments, self.allow_non_finite
        return version_of(
            core.publish_model(
                cluster, model, self.store, *options, *self._consent, before_cut
            )
        )


def version_of(info: core.VersionInfo) -> Version:
    *fields, run, days, day_count, problems = info.fields()
    for problem in problems:
        warnings.warn(f"version {fields[0]}: {problem}", stacklevel=4)
    return dataclasses.replace(
        Version(*fields), run=run or None, days=days, day_count=day_count
    )


def _change_of(change: core.AliasChange) -> AliasChange:
    alias, action, previous, version, time, notes, problems, notice = (
        change.fields()
    )
    if notice:
        print(f"paramo: {notice}", file=sys.stderr)
    if problems:
        warnings.warn(f"{alias} has moved; {'; '.join(problems)}", stacklevel=3)
    moved = previous or None, version or None
    return AliasChange(
        alias, action, *moved, time, notes, tuple(problems), notice
    )


def _alias_options(
    alias: str,
    notes: str,
    force: bool = False,
    change_days: bool = False,
    to: int = 0,
) -> core.AliasOptions:
    texts = _text("alias", alias), _text("notes", notes)
    return core.AliasOptions(*texts, bool(force), bool(change_days), to)


def _url(store: Any) -> str:
    if not (isinstance(store, str | os.PathLike) and store):
        raise _invalid("store", store, "a directory or s3://BUCKET/PREFIX")
    return _text("store", os.fspath(store))


def _text(name: str, value: Any) -> str:
    try:
        return str.encode(value).decode()
    except (TypeError, UnicodeError):
        raise _invalid(name, value, "text") from None


def _number(name: str, value: Any) -> float:
    try:
        return float(value.item() if hasattr(value, "item") else value + 0)
    except (TypeError, ValueError, OverflowError, RuntimeError):
        raise _invalid(f"metric {name!r}", value, "one number") from None


def _count(keep: Any) -> int:
    if not (isinstance(keep, numbers.Integral) and 0 <= int(keep) < 2**32):
        raise _invalid("keep", keep, "a number of versions, or 0 for all")
    return int(keep)


def _invalid(name: str, value: Any, expected: str) -> InvalidArgument:
    return InvalidArgument(
        f"{name} is {value!r:.80}",
        action="use a model's versions",
        hint=f"pass {expected}",
    )
