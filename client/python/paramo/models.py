"""Models: named sets of tables with a manifest. See docs/train/models.md.

Every operation can raise:

    NotFound: no such model; the message names those that exist.
    DataLoss: the manifest is malformed.
    FailedPrecondition: the manifest has a newer format.
    PermissionDenied: the role or the prefix of the certificate.
"""

from __future__ import annotations

import builtins
import json
from collections.abc import Collection
from typing import TYPE_CHECKING, Any

from paramo import _core as core
from paramo.snapshot import Location, _load_options
from paramo.versions import (
    Metrics,
    PublishRequest,
    Reference,
    Version,
    Versions,
    version_of,
)

if TYPE_CHECKING:
    from paramo.cluster import Cluster


class Models:
    """The models of a cluster, as `cluster.models`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def list(self) -> builtins.list[dict[str, Any]]:
        """Returns a summary of each model, sorted by name.

        The keys are "name", "dense", "step", "phase", "released", the counts
        "tables" and "parameters", the names of dropped tables in
        "missing_tables", and "error", which says why the manifest is unreadable
        or is "".
        """
        return [
            _summarize(json.loads(text), error)
            for text, error in core.list_models(self._cluster._core)
        ]

    def show(self, name: str) -> dict[str, Any]:
        """Returns the manifest with the present names of its tables.

        It adds the keys "name", "version", "released", "step", "phase",
        "tables" and "missing_tables". Each of the "entries" that has a table
        gets its "rule", "rule_params" and "options", or "missing": True.

        "run" is the label of the run that trained the present state, or None.
        "runs" lists the labelled runs, oldest first. Each has a "name", a
        "first_step", a "last_step", which may be None, and "finished".
        """
        return dict(json.loads(core.show_model(self._cluster._core, name)))

    def copy(self, source: str, target: str, *, moments: bool = True) -> None:
        """Makes an independent model from one step, while training continues.

        The servers copy the rows. The target appears complete or not at all.

        The copy has the source's table options, seeds, evicted rows and
        admission counts, but no job; an idle `TARGET-job` is removed. The
        workers of a hybrid run save and pause for it, as for a snapshot. A run
        of `replicate` is copied as of its last save.

        After a failure of a server or the coordinator, or if the workers do not
        pause, it starts again, for up to 8 attempts. A server that dies in a
        copy counts as a client that stopped in a push, of which snapshots warn.
        A killed client leaves tables named `restoring.*`, which copying again
        or deleting the target removes. Of two simultaneous copies to one
        target, at most one succeeds.

        Args:
            moments: False gives the copy new optimizer state.

        Raises:
            InvalidArgument: `target` is not a valid table name.
            AlreadyExists: the target or one of its tables exists.
        """
        cluster = self._cluster
        cluster._before_write()
        with cluster._around_snapshot():
            core.copy_model(cluster._core, source, target, moments)

    def rename(self, source: str, target: str) -> None:
        """Renames a model in one step, and removes its job. No rows move.

        It also removes the run's helper tables, the names of further
        optimizers, and an idle `TARGET-job`. A trainer without `sync` fails at
        its next save, and writes nothing under the old name.

        Raises:
            InvalidArgument: `target` is not a valid table name.
            AlreadyExists: the target or one of its tables exists.
            FailedPrecondition: it has live workers, or shares a table.
        """
        self._cluster._before_write()
        core.rename_model(self._cluster._core, source, target)

    def delete(self, name: str) -> builtins.list[str]:
        """Removes a model's job and tables, except tables that others use.

        The manifest goes last, so repeating an interrupted call finishes it.

        Returns:
            Sentences that say what remains: the tables that other models use,
            the model's versions, and the snapshots of its checkpoints.

        Raises:
            FailedPrecondition: it has live workers.
        """
        self._cluster._before_write()
        return core.delete_model(self._cluster._core, name)

    def publish(
        self,
        name: str,
        store: Location | None = None,
        *,
        metrics: Metrics | None = None,
        notes: str = "",
        keep: int | None = None,
        make_default: bool = False,
        allow_non_finite: Collection[str] = (),
        force: bool = False,
        continuous: bool = False,
    ) -> Version:
        """Makes the model's next version, while other processes train it.

        A training loop calls its optimizer's `publish` instead.

        Args:
            store: a directory or s3://BUCKET/PREFIX that this process and the
                cluster can access. None means the model's default store, which
                its first publish or its training loop has chosen.
            metrics: at most 256 finite numbers.
            notes: at most 4,096 bytes.
            keep: as for `Versions.retain`.
            make_default: makes `store` the model's default store. Without it,
                a publish to another store warns that the default remains.
            allow_non_finite: the names of parameters and buffers that may hold
                NaNs and infinities.
            force: publishes despite a failed run, an unacknowledged data loss,
                or a model that began anew although it was to resume.
            continuous: the run is not meant to end first, so the gate does not
                refuse the version as that of an unfinished run.

        Raises:
            InvalidArgument: a malformed URL, metric or note.
            FailedPrecondition: the model has no store yet; its workers have
                not saved their dense layers; a tensor holds a NaN; a parameter
                or running statistic holds an infinity; or a case of `force`.
        """
        request = PublishRequest(
            store,
            metrics,
            notes,
            keep,
            make_default,
            allow_non_finite,
            force,
            continuous,
        )
        self._cluster._before_write()
        with self._cluster._around_snapshot():
            return request.run(self._cluster._core, name)

    def versions(self, name: str, store: Location | None = None) -> Versions:
        """Returns the model's versions in `store`, or in its default store.

        Raises:
            FailedPrecondition: the model has not been published since it was
                created, copied, renamed or restored from a snapshot.
        """
        if store is None:
            store = core.find_version_store(self._cluster._core, name)
        return Versions(name, store)

    def branch(
        self,
        name: str,
        version: Reference,
        target: str,
        *,
        store: Location | None = None,
        threads: int = 8,
        stage: str | None = None,
        part: tuple[int, int] = (0, 1),
        allow_erased_keys: bool = False,
    ) -> Version:
        """Creates the model `target` from a version, and returns that version.

        The new model has the optimizer state and the position in the data.
        The options after `store` are those of `Cluster.restore`.

        Raises:
            InvalidArgument: `target` is not a valid table name.
            AlreadyExists: the target or one of its tables exists.
        """
        source = self.versions(name, store)
        load = _load_options(threads, stage, part, allow_erased_keys)
        # None would replace the model itself.
        return self._load(source, version, target or "", load)

    def resume(
        self,
        name: str,
        version: Reference,
        *,
        store: Location | None = None,
        threads: int = 8,
        stage: str | None = None,
        part: tuple[int, int] = (0, 1),
        allow_erased_keys: bool = False,
    ) -> Version:
        """Replaces the model with one of its versions, and returns that.

        The next workers continue from there. With `store`, the cluster need not
        have the model. The other options are those of `branch`. In place of a
        table that another model uses, it gets one of its own, with a warning.

        Raises:
            FailedPrecondition: it has live workers.
            AlreadyExists: an unrelated table has a name that it needs.
        """
        load = _load_options(threads, stage, part, allow_erased_keys)
        return self._load(self.versions(name, store), version, None, load)

    def _load(
        self,
        source: Versions,
        version: Reference,
        branch: str | None,
        load: core.LoadOptions,
    ) -> Version:
        reference = source._reference(version)
        self._cluster._before_write()
        return version_of(
            core.load_version(
                self._cluster._core, source._core, reference, branch, load
            )
        )


def _summarize(model: dict[str, Any], error: str) -> dict[str, Any]:
    entries = model.get("entries", {}).values()
    kinds = [entry.get("kind") for entry in entries if not entry.get("unused")]
    keys = "name", "dense", "step", "phase", "released"
    return {key: model.get(key) for key in keys} | {
        "tables": len(model["tables"]),
        "parameters": kinds.count("parameter"),
        "error": error,
        "missing_tables": model["missing_tables"],
    }
