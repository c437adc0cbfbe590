"""Records in the cluster which tensor or table holds which part of a model.

Tensors are named by their position in the first optimizer that created them.
The layout lets later processes find them by the model's own names.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field

import numpy as np

from paramo.cluster import Cluster
from paramo.torch.rows import find_table, table_name

_ROW_BYTES = 1024  # a float32 carries one byte


@dataclass
class Layout:
    """Attributes:
        tensors: by parameter name; None for one that has not been trained.
        tables: by module name.
        sizes: the rows of each converted table, by module name.
        replicated: the dense layers are in a `ReplicaStore`, not in tensors.
    """

    tensors: dict[str, str | None] = field(default_factory=dict)
    tables: dict[str, str] = field(default_factory=dict)
    sizes: dict[str, int] = field(default_factory=dict)
    replicated: bool = False

    @staticmethod
    def table_for(name: str) -> str:
        return table_name(f"{name}.layout")

    @staticmethod
    def read(cluster: Cluster, name: str) -> Layout | None:
        """Returns None if no optimizer of this name has recorded one."""
        table = find_table(cluster, Layout.table_for(name))
        rows = {int(key): batch.values[index]
                for batch in (table.scan() if table else ())
                for index, key in enumerate(batch.keys)}
        text = b"".join(rows[key].astype(np.uint8).tobytes()
                        for key in sorted(rows))
        try:
            fields = json.loads(text.partition(b"\0")[0])
        except ValueError:  # empty, or another process is writing it
            return None
        return Layout(fields["tensors"], fields["tables"],
                      fields.get("sizes", {}), fields.get("replicated", False))

    def write(self, cluster: Cluster, name: str) -> None:
        text = json.dumps(asdict(self)).encode()
        text += bytes(_ROW_BYTES - len(text) % _ROW_BYTES)
        rows = np.frombuffer(text, np.uint8).reshape(-1, _ROW_BYTES)
        cluster.table(self.table_for(name), _ROW_BYTES, seed=1).assign(
            np.arange(len(rows)), rows.astype(np.float32))
