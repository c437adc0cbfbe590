"""Keeps an action on one model from changing a table of another model."""

from __future__ import annotations

from collections.abc import Iterable

from paramo import _core
from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition
from paramo.internal import Link


class Sharing:
    """Asks the model layer which tables the other models use.

    Each query reads every manifest, so an action uses one response for all its
    tables. Asking about the same table again makes a new query.

    Args:
        model: the acting model, which need not exist; "" if there is none.
    """

    def __init__(self, cluster: Cluster, model: str) -> None:
        self._cluster = cluster
        self._model = model
        self._users: dict[str, str] | None = None
        self._asked: set[str] = set()

    def user_of(self, table: str) -> str | None:
        """Returns another model that uses the table, if there is one."""
        if self._users is None or table in self._asked:
            native = Link(self._cluster).native
            self._users = _core.find_other_models_tables(native, self._model)
            self._asked = set()
        self._asked.add(table)
        return self._users.get(table)

    def forget(self) -> None:
        """Ends an action, so that the next action gets a new response."""
        self._users = None

    def check(self, table: str, action: str, hint: str) -> None:
        """Raises FailedPrecondition if another model uses the table."""
        if user := self.user_of(table):
            raise refusal(table, user, action, hint)

    def drop(self, tables: Iterable[str]) -> set[str]:
        """Drops the tables that no other model uses, and returns the rest."""
        names = list(dict.fromkeys(tables))
        shared = set(filter(self.user_of, names))
        Link(self._cluster).drop_tables(x for x in names if x not in shared)
        return shared


def refusal(table: str, user: str, action: str, hint: str) -> Exception:
    return FailedPrecondition(
        f"{action} would change table {table!r}, which model {user!r} uses",
        action="train with PyTorch",
        table=table,
        applied="no",
        hint=hint,
    )
