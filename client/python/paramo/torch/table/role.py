"""Defines what a table needs to know about its model."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from paramo.cluster import Cluster
from paramo.torch.table import sharing

OWN_TABLE = (
    "give the module another name=, or pass the module to distribute, which "
    "gives its model a table of its own"
)

Origin = Mapping[str, Any]  # see `RunRole.origin`


class Role:
    """The role of a table without a model. A run supplies a subclass.

    Attributes:
        model: the model's name, or "".
        is_detached: the model's run has ended, so the cluster's dense layers
            would not change with a load.
        awaits_load: the dense layers may not fit the tables before a load.
        match: returns the run's `StepMatch` or `MarkMatch`, if it has one.
    """

    is_detached = False
    awaits_load = False

    def __init__(self, cluster: Cluster, model: str = "") -> None:
        self.model = model
        self.sharing = sharing.Sharing(cluster, model)
        self.match: Callable[[], Any] = lambda: None

    @property
    def steps(self) -> int:
        """The model's step."""
        return 0

    def is_untrained(self) -> bool:
        """Whether the model is known to have taken no step in this cluster."""
        return False

    def has_later_run(self, is_lookup: bool) -> bool:
        """Whether another run has changed the model since this one ended."""
        return False

    def note_other_run(self) -> None:
        """Another run of this process is about to change its model."""

    def origin(self) -> Origin | None:
        """Returns what a checkpoint records about the run that saves it."""
        return None

    def list_start(self) -> None:
        """Makes this start known to the model, so that an undo can tell which
        of the model's checkpoints came after a version."""

    def note_snapshot(self, url: str) -> None:
        """Records that a checkpoint has a snapshot in this store."""

    def admit(self, origin: Origin | None) -> None:
        """Raises unless the model may load weights of this origin."""

    def after_rows(self, rows: Any, is_taken: bool) -> None:
        """Records whether a table has taken the rows of a checkpoint."""

    def claim(self, rows: Any, differs: Callable[[], bool]) -> bool:
        """Makes sure that a load into `rows` changes no other model.

        Returns False if the load must be left out, because the table is shared
        and already equals the checkpoint.
        """
        if (user := self.sharing.user_of(rows.name)) and differs():
            raise sharing.refusal(rows.name, user, "the load", OWN_TABLE)
        return user is None

    def admit_reset(self, table: str) -> bool:
        """Returns False if a restart repeats a reset that it has made."""
        return True

    def ignores_write(self, table: str, is_reset: bool) -> bool:
        """Whether a write to the weight is part of such a repeated reset."""
        return False

    def await_versions(self) -> None:
        """Waits until the versions that this process publishes are written."""

    def before_load(self) -> None:
        """Records that the saved dense layers may no longer fit the rows."""

    def before_write(self) -> None:
        """As `before_load`, for a write that the steps do not repeat."""
