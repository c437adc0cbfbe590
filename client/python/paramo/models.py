"""Models: named sets of tables with a manifest. See docs/models.md.

Every operation can raise:

    NotFound: no such model; the message names those that exist.
    DataLoss: the manifest is malformed.
    FailedPrecondition: the manifest has a newer format.
    PermissionDenied: the role or the prefix of the certificate.
"""

from __future__ import annotations

import builtins
import json
from typing import TYPE_CHECKING, Any

from paramo import _core as core

if TYPE_CHECKING:
    from paramo.cluster import Cluster


class Models:
    """The models of a cluster, as `cluster.models`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def list(self) -> builtins.list[dict[str, Any]]:
        """Returns a summary of each model, sorted by name.

        The keys are "name", "dense", "step", "phase", "released", the counts
        "tables" and "parameters", and "error", which says why the manifest is
        unreadable or is "".
        """
        return [
            _summarize(json.loads(text), error)
            for text, error in core.list_models(self._cluster._core)
        ]

    def show(self, name: str) -> dict[str, Any]:
        """Returns the manifest with the present names of its tables.

        It adds the keys "name", "version", "released", "step", "phase" and
        "tables". Each of the "entries" that has a table gets its "rule",
        "rule_params" and "options", or "missing": True.
        """
        return dict(json.loads(core.show_model(self._cluster._core, name)))

    def copy(self, source: str, target: str, *, moments: bool = True) -> None:
        """Makes an independent model from one step, while training continues.

        The servers copy the rows. The target appears complete or not at all.

        Args:
            moments: False gives the copy new optimizer state.

        Raises:
            InvalidArgument: `target` is not a valid table name.
            AlreadyExists: the target or one of its tables exists.
            FailedPrecondition: the coordinator or a server is too old.
        """
        cluster = self._cluster
        cluster._before_write()
        with cluster._around_snapshot():
            core.copy_model(cluster._core, source, target, moments)

    def rename(self, source: str, target: str) -> None:
        """Renames a model in one step, and removes its job. No rows move.

        Raises:
            InvalidArgument: `target` is not a valid table name.
            AlreadyExists: the target or one of its tables exists.
            FailedPrecondition: it has live workers, or shares a table.
        """
        self._cluster._before_write()
        core.rename_model(self._cluster._core, source, target)

    def delete(self, name: str) -> None:
        """Removes a model's job and tables, except tables that others use.

        Raises:
            FailedPrecondition: it has live workers.
        """
        self._cluster._before_write()
        core.delete_model(self._cluster._core, name)


def _summarize(model: dict[str, Any], error: str) -> dict[str, Any]:
    entries = model.get("entries", {}).values()
    kinds = [entry.get("kind") for entry in entries if not entry.get("unused")]
    keys = "name", "dense", "step", "phase", "released"
    return {key: model.get(key) for key in keys} | {
        "tables": len(model["tables"]),
        "parameters": kinds.count("parameter"),
        "error": error,
    }
