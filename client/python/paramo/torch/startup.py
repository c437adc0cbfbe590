"""Decides which weights a run starts from: the model's or the cluster's."""

from __future__ import annotations

import os

from paramo.cluster import Cluster
from paramo.job import Job
from paramo.torch import peers
from paramo.torch.dense_set import DenseSet
from paramo.torch.messages import warn, warn_resumed
from paramo.torch.rows import find_table
from paramo.torch.table_set import TableSet


class Startup:
    """Weights that never trained give way to the model's own.

    Outside a job, that happens only at the first step, so that a process that
    merely predicts writes nothing.
    """

    def __init__(
        self, cluster: Cluster, name: str, dense: DenseSet, tables: TableSet
    ) -> None:
        self._cluster, self._name = cluster, name
        self._dense, self._tables = dense, tables
        self._holds_own = self._resumed = False
        self._replaced_at: int | None = None  # see `_writes`
        self.has_loaded_moments = False

    def open(self, job: Job | None) -> bool:
        """Opens the dense tensors; returns whether they were trained.

        Args:
            job: the job that the optimizer has joined itself.
        """
        cluster, dense, tables = self._cluster, self._dense, self._tables
        rejoins = peers.is_rejoining(cluster)
        if cluster._job and tables.existing == "reset" and rejoins:
            tables.existing = "resume"
            warn(
                f"job {cluster._job.name!r} is unfinished, so existing="
                '"reset" resumes it. To start again, stop all workers and '
                f"call cluster.delete_job({cluster._job.name!r})"
            )
        dense.naming.load()
        if tables.existing is None and not rejoins and self._is_untrained():
            if job is not None:
                tables.existing = "reset"
                self._warn()
            elif not peers.shared_job(cluster):
                self._holds_own = os.getenv("RANK", "0") == "0"
        if tables.existing == "reset":
            peers.once(cluster, self._reset)
            dense.naming.load()
        dense.naming.check_tables()
        if tables.existing == "resume":
            dense.naming.check_complete(
                p for p in dense.parameters() if p.requires_grad
            )
        if job is not None and not rejoins:
            peers.once(cluster, self._create)
            dense.naming.load()
        dense.open()
        resumed = any(x.was_updated() for x in dense.remotes.values())
        if resumed and tables.existing is None:
            warn_resumed(self._name)
        self._resumed = resumed
        return resumed

    def load(self) -> None:
        """Binds the tables, and gives the model the weights to start from."""
        if not self._holds_own:
            replaced = False
            for remote, values in self._dense.pull():
                replaced |= self._resumed and remote.differs_from_base(values)
                remote.accept_pull(values)
            self._tables.bind()
            self._replaced_at = self._writes() if replaced else None
            return
        own = {
            rows: rows.staged
            for rows in self._tables.groups()
            if rows.staged is not None and rows.is_bounded
        }
        for rows in own:
            rows.existing = rows.existing or "resume"
        self._tables.bind()
        for rows, (keys, values) in own.items():
            if not rows.pull(keys).equal(values):
                rows.staged = keys, values
        for remote, values in self._dense.pull():
            remote.take_as_base(values)
        self._holds_own = any(rows.staged for rows in own) or any(
            remote.modified() for remote in self._dense.remotes.values()
        )
        if self._holds_own:
            self._warn()

    @property
    def holds_own(self) -> bool:
        """Whether the model has weights that only its first step uploads."""
        return self._holds_own

    def before_step(self) -> None:
        self.settle()
        writes, self._replaced_at = self._replaced_at, None
        if (
            writes is not None
            and self.has_loaded_moments
            and (writes == self._writes())
        ):
            warn(
                f"{self._name!r} resumed the cluster's weights, but has loaded "
                'the moments of a checkpoint. Pass existing="reset" to start '
                "from the checkpoint's weights too"
            )

    def _writes(self) -> int:
        """Grows when the program loads dense parameters."""
        return sum(parameter._version for parameter in self._dense.remotes)

    def settle(self) -> None:
        """Uploads or discards the weights that `holds_own` refers to."""
        if not self._holds_own:
            return
        self._holds_own = False
        wins = self._is_untrained()  # another process may have begun since
        for rows in self._tables.groups():
            staged, rows.staged = rows.staged, None
            if staged is not None and wins:
                rows.replace(*staged)
        if not wins:
            self._dense.refresh()

    def _reset(self) -> None:
        """Drops nothing if the new weights could not be created."""
        for rows in self._tables.groups():
            rows.check_options()
        self._dense.drop()

    def _create(self) -> None:
        self._dense.open()
        self._dense.record_names()

    def _is_untrained(self) -> bool:
        """Whether the cluster has this model, exactly as it was uploaded."""
        if not self._dense.naming.is_recorded() or self._dense.was_trained():
            return False
        for rows in self._tables.groups():
            table = find_table(self._cluster, rows.name)
            uploads = int(rows.is_uploaded)  # they count as one update
            if table and any(
                batch.state["count"].max() > uploads
                for batch in table.scan(state=True)
            ):
                return False
        return True

    def _warn(self) -> None:
        warn(
            f"the cluster's weights for {self._name!r} never trained, so this "
            'run starts from the model\'s. Pass existing="reset" to confirm, '
            'or existing="resume" to keep the cluster\'s'
        )
