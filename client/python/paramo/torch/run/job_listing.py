"""Finds the job under which `paramo job list` shows a run."""

from __future__ import annotations

from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.job import Job
from paramo.listing import Listing
from paramo.torch.names import table_name


class JobListing:
    """Gives the run the connection's job if it trains in that, or else a
    listing of its own.

    Args:
        has_tables: otherwise the run has no part in the connection's job.
    """

    def __init__(self, cluster: Cluster, name: str, has_tables: bool) -> None:
        self._cluster = cluster
        self.name = table_name(f"{name}-job")
        self._link = Link(cluster)
        self._has_tables = has_tables
        self._listing: Listing | None = None
        self._is_closed = False

    @property
    def job(self) -> Job | None:
        """Lists the worker if it has no job. It is None after `close`."""
        if self._is_closed or self._cluster.closed:
            return None
        if self._has_tables and (member := self._link.member):
            self.unlist()
            return member.job
        if self._listing is None:
            self._listing = Listing(self._cluster, self.name)
        return self._listing

    def find_entered(self) -> Job | None:
        """Returns the job or listing that the coordinator knows this worker by.
        Unlike `job`, it makes no listing."""
        member = self._link.member if self._has_tables else None
        return member.job if member and member.token else self._listing

    def unlist(self, error: BaseException | None = None) -> None:
        listing = self._listing
        self._listing = None
        if listing:
            listing.close(error)

    def close(self, error: BaseException | None) -> None:
        self._is_closed = True
        self.unlist(error)
