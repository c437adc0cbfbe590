"""Notices when a table's results differ from those of a local weight."""

import weakref
from typing import Any

from torch import Tensor

from paramo.rules import Rule
from paramo.torch import private
from paramo.torch.messages import RESET_MOMENTS, invalid, warn
from paramo.torch.table.checkpoints.saved_rows import SavedRows
from paramo.torch.table.checkpoints.shared_copies import SharedCopies
from paramo.torch.table.rules import translate


class RowChecks:
    """Remembers how the program has used one table."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.saved_rows = SavedRows(name)
        self.copies = SharedCopies(name)
        self.has_outside_keys = False  # a lookup had one beyond the size
        self.knows_state = False  # `check_step` has seen it since a load
        self._warned_of_rule = False
        self._state: tuple[dict[str, Any], int] | None = None
        self._shared: tuple[weakref.ref[Tensor], int] | None = None

    def check_step(
        self, state: dict[str, Any], rule: Rule, group: translate.Group
    ) -> None:
        """Checks a step of a table that has the optimizer's rule.

        `state` is the weight's entry in the optimizer's state. No step
        changes it, so a change is an attempt to reset or load the moments.
        """
        writes = sum(
            private.version(x) for x in state.values() if isinstance(x, Tensor)
        )
        earlier = self._state
        self._state = (state, writes)
        self.knows_state = True
        if (
            earlier
            and rule.name != "sgd"
            and (earlier[0] is not state or earlier[1] != writes)
        ):
            raise invalid(
                f"{self._name} keeps its moments on the servers although the "
                "optimizer or its state was replaced",
                RESET_MOMENTS,
            )
        if not self._warned_of_rule and translate.updates_unused_rows(
            rule, group
        ):
            self._warned_of_rule = True
            warn(
                f"{self._name}: moments and weight decay advance only in the "
                "rows that a step uses"
                + (
                    ", and the bias correction counts each row's own steps"
                    if rule.name in translate.COUNTING
                    else ""
                )
                + ". To accept this, pass rule=, or name torch.nn's module "
                "in tables=. Otherwise keep that module as a dense parameter"
            )

    def accept_rule(self) -> None:
        """The program knows that only the rows in use advance."""
        self._warned_of_rule = True

    def moments_loaded(self) -> None:
        self._state = None
        self.knows_state = False

    def watch_data(self, value: Tensor | None) -> None:
        """Follows a tensor that PyTorch would share with the weight."""
        self._shared = None
        if value is not None and not value.is_inference():
            base = private.base_of(value)
            self._shared = weakref.ref(base), private.version(base)

    def check_saved(self, is_lookup: bool = False) -> None:
        """Reports a change to a copy that the program takes for the rows."""
        if self._shared is not None:
            value = self._shared[0]()
            version = self._shared[1]
            if value is not None and private.version(value) != version:
                self._shared = None
                raise invalid(
                    f"the tensor assigned to the `data` of {self._name} has "
                    "changed, but the table holds a copy of it",
                    "assign it again, or change the weight itself",
                )
        if self.copies.held:
            self.copies.check(is_lookup)
