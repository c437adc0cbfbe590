"""Names an optimizer's dense parameters in the cluster."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator

from torch import Tensor, nn

from paramo.cluster import Cluster
from paramo.torch import selection
from paramo.torch.layout import Layout
from paramo.torch.messages import invalid
from paramo.torch.rows import by_handle
from paramo.torch.translate import Group


class Naming:
    """Matches parameters by name if it has the model, and else by position."""

    def __init__(self, cluster: Cluster, name: str,
                 model: nn.Module | None) -> None:
        self._cluster, self._name = cluster, name
        names = selection.parameter_names(model) if model is not None else {}
        self.paths = {p: path for p, path in names.items()
                      if id(p) not in by_handle}
        rows = {path.rpartition(".")[0]: by_handle[id(p)]
                for p, path in names.items()
                if id(p) in by_handle and path.endswith("weight")}
        self.tables = {path: x.name for path, x in rows.items()}
        self._sizes = {path: x.count for path, x in rows.items()
                       if x.is_bounded and x.count}
        self.is_replicated = False  # the workers hold the dense layers
        self._stored: Layout | None = None
        self._assigned: dict[str, str] = {}  # tensor by parameter name

    def load(self) -> None:
        """Adopts the names that the cluster has recorded."""
        if self.paths or self.tables:
            self._stored = Layout.read(self._cluster, self._name)
        stored = self._stored.tensors if self._stored else {}
        self._assigned = {path: name for path, name in stored.items() if name}
        # If the model was renamed as a whole, positions are the better guide.
        if not self._assigned.keys() & self.paths.values():
            self._assigned = {}

    def is_recorded(self) -> bool:
        return self._stored is not None

    def check_tables(self) -> None:
        """Raises InvalidArgument if resuming would omit trained rows."""
        stored = self._stored or Layout(replicated=self.is_replicated)
        if stored.replicated != self.is_replicated:
            earlier = "allreduce" if stored.replicated else "servers"
            raise invalid(
                f'the cluster\'s {self._name!r} was trained with dense='
                f'"{earlier}"',
                "to keep its training, save model.state_dict() under that "
                'setting, load it before distribute, and pass existing="reset" '
                "once")
        dense = set(self.paths.values())
        for path in (*self.tables, *stored.tables):
            weight = f"{path}.weight".lstrip(".")
            is_table = path in self.tables
            if stored.tensors.get(weight) if is_table else weight in dense:
                raise invalid(
                    f"the cluster's {self._name!r} has {weight} as a "
                    + ("dense parameter, and this run makes it a table"
                       if is_table else "table, and this run keeps it dense"),
                    "to keep its training, save model.state_dict() under the "
                    "earlier tables=, load it before distribute, and pass "
                    'existing="reset" once')
        for path, size in self._sizes.items():
            if size < stored.sizes.get(path, 0):
                raise invalid(
                    f"{path or 'the model'} has {size} rows, but the cluster's "
                    f"{self._name!r} has {stored.sizes[path]}",
                    'give it at least that size, or pass existing="reset"')

    def check_complete(self, trained: Iterable[Tensor]) -> None:
        """Raises InvalidArgument if a recorded model lacks one of these."""
        if self._stored is None:
            return
        stored = self._stored
        present = {table["name"] for table in self._cluster.tables()}
        missing = [path for path, table in self.tables.items()
                   if table not in present]
        for path in filter(None, map(self.paths.get, trained)):
            if path not in stored.tensors or (
                    stored.tensors[path] or "") not in present | {""}:
                missing.append(path)
        if missing:
            found = [path for path, name in (*stored.tensors.items(),
                                             *stored.tables.items())
                     if name in present]
            raise invalid(
                f"the cluster's {self._name!r} has no {', '.join(missing)}; it "
                f"has {', '.join(found) or 'nothing'}",
                'resume the same model, omit existing= to add the new parts, '
                'or pass existing="reset"')

    def list(self, groups: list[Group]) -> Iterator[tuple[str, Tensor, Group]]:
        """Yields the dense parameters with their names in the cluster."""
        taken = set(self._assigned.values())
        for number, group in enumerate(groups):
            dense = (p for p in group["params"] if id(p) not in by_handle)
            for index, parameter in enumerate(dense):
                name = self._assigned.get(self.paths.get(parameter, ""))
                if name is None:
                    name = next(x for i in itertools.count(index) if (
                        x := f"{self._name}.{number}.{i}") not in taken)
                    taken.add(name)
                yield name, parameter, group

    def record(self, opened: dict[Tensor, str]) -> None:
        """Writes the layout, if these tensors change it."""
        self._assigned |= {self.paths[p]: name for p, name in opened.items()
                           if p in self.paths}
        layout = Layout({**dict.fromkeys(self.paths.values()),
                         **self._assigned}, self.tables, self._sizes,
                        self.is_replicated)
        if (self.paths or self.tables) and layout != self._stored:
            layout.write(self._cluster, self._name)
            self._stored = layout
