"""Names an optimizer's dense parameters in the cluster."""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from torch import Tensor

from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.torch.messages import invalid
from paramo.torch.model.bound import BoundModel, describe
from paramo.torch.model.manifest import Entry
from paramo.torch.model.store import ModelStore
from paramo.torch.names import positional_tensors, table_name
from paramo.torch.table.rows import by_handle
from paramo.torch.table.rules.translate import Group
from paramo.torch.team import team_of


def any_trained(cluster: Cluster, tensors: Iterable[Any]) -> bool:
    """Whether a tensor, open or named, has changed since its creation."""
    link = Link(cluster)
    opened = (
        link.native.open_tensor(x) if isinstance(x, str) else x for x in tensors
    )
    return any(x["count"].max() > 1 for x in link.read_states(opened))


def _tensor_name(prefix: str, place: str) -> str:
    """A tensor's name needs a dot, which a shortened name may have lost."""
    name = table_name(f"{prefix}.{place}")
    return name if "." in name else f"{name}.0"


class Naming:
    """Matches parameters by name if it has the model, and else by position.

    A new tensor is called PREFIX.GROUP.INDEX.

    Attributes:
        is_first: the optimizer is the model's first, or has no model.
    """

    def __init__(self, name: str, model: BoundModel | None) -> None:
        self._name = name
        self._model = model
        self.prefix = name
        self.is_first = not model or (
            model.name == name and not model.is_in_use
        )
        self._keys: dict[Tensor, str] = {}  # of the entries
        self._assigned: dict[str, str] = {}  # tensor by entry
        self._taken: set[str] = set()
        self._left_over: set[str] = set()
        self._earlier: set[str] | None = None  # unknown since the first load
        if model and model.name != name:
            self._join(model)

    def load(self) -> None:
        """Adopts the names that the cluster has recorded."""
        if (model := self._model) is None:
            return
        model.reload()
        self._keys |= model.parts.names
        self._assigned = {
            key: entry.table
            for key, entry in model.entries.items()
            if entry.table and entry.placement == "servers"
        }
        # If the model was renamed as a whole, positions are the better guide.
        is_renamed = self._assigned.keys().isdisjoint(self._keys.values())
        self._taken = {
            table
            for key, table in self._assigned.items()
            if key.startswith("~") or not is_renamed
        }
        # A rollback leaves the tensors that were created after the snapshot.
        # An untrained one may also be that of a peer which is about to record
        # it, unless it existed before any worker had started.
        unknown = positional_tensors(model.cluster, self.prefix)
        unknown -= set(self._assigned.values())
        if self._earlier is None:
            is_first = not team_of(model.cluster).may_have_started()
            self._earlier = set(unknown if model.stored and is_first else ())
        self._earlier &= unknown
        self._left_over = {
            name
            for name in (unknown if model.stored else ())
            if name in self._earlier or any_trained(model.cluster, [name])
        }
        self._taken |= self._left_over

    def list(self, groups: list[Group]) -> Iterator[tuple[str, Tensor, Group]]:
        """Yields the dense parameters with their names in the cluster."""
        taken = set(self._taken)
        for number, group in enumerate(groups):
            dense = (p for p in group["params"] if id(p) not in by_handle)
            for index, parameter in enumerate(dense):
                if self._model and parameter not in self._keys:  # outside it
                    owner = "" if self.is_first else f"{self._name}."
                    self._keys[parameter] = f"@{owner}{number}.{index}"
                name = self._assigned.get(self._keys.get(parameter, ""))
                if name is None:
                    places = (f"{number}.{i}" for i in itertools.count(index))
                    names = (_tensor_name(self.prefix, x) for x in places)
                    name = next(x for x in names if x not in taken)
                    taken.add(name)
                yield name, parameter, group

    def key(self, parameter: Tensor) -> str | None:
        """Returns the name of a parameter's entry in the manifest."""
        return self._keys.get(parameter)

    def record(self, opened: Mapping[Tensor, str]) -> None:
        """Writes the manifest, if these tensors change it."""
        if self._model is None:
            return
        optimizer = None if self.is_first else self._name
        entries = {
            self._keys[parameter]: describe(
                parameter, "parameter", "servers", table, optimizer
            )
            for parameter, table in opened.items()
        }
        unused = Entry("parameter", [], "float32", "servers", unused=True)
        for table in self._left_over:
            entries[f"~{table}"] = dataclasses.replace(unused, table=table)
        self._left_over = set()
        self._assigned |= {self._keys[p]: table for p, table in opened.items()}
        self._taken |= set(opened.values())
        self._model.record(entries)

    def _join(self, model: BoundModel) -> None:
        """Makes a further optimizer's name a part of the model.

        Earlier releases stored its tensors and tables under that name alone.
        """
        store = ModelStore(model.cluster, self._name)
        own = store.manifest()
        self.prefix = f"{model.name}.{self._name}"
        if own and own.name != self._name:
            return
        if model.is_copy and not (own and own.origin != own.name):
            if own and own.released:
                raise invalid(
                    f"the copy {model.name!r} lacks the parameters that "
                    f"release 0.3.0 stored as {self._name!r}",
                    "copy that too, and give this optimizer the name of its "
                    "copy",
                )
            return
        if own is None and positional_tensors(model.cluster, self._name):
            self.prefix = self._name
        names = {*model.parts.tensors, *model.parts.tables}
        if own and not own.used().keys() <= names:
            return  # another model has that name
        entries = {
            key: dataclasses.replace(entry, optimizer=self._name)
            for key, entry in (own.used() if own else {}).items()
            if entry.table
            and not (key in model.entries and model.entries[key].table)
        }
        if entries:
            model.record(entries)
        store.make_part_of(model.name)
