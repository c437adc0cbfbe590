"""Takes one snapshot for a checkpoint, whichever ranks ask for it."""

from __future__ import annotations

import functools
import hashlib
import time
from collections.abc import Callable, Iterator
from typing import Any

from torch import Tensor

from paramo.errors import DeadlineExceeded
from paramo.torch import callers
from paramo.torch.external.team import RankTeam
from paramo.torch.messages import invalid
from paramo.torch.model.bound import BoundModel
from paramo.torch.run.state import RunState
from paramo.torch.table.checkpoints import snapshots
from paramo.torch.table.checkpoints.saved_table import SavedTable
from paramo.torch.table.rows import Rows

_POLL_SECONDS = 0.05
_LOADER = "torch.distributed.checkpoint.state_dict_loader"


class LateReference(tuple[int, ...]):
    """Has the bytes of a reference once it is saved, copied or iterated.

    `torch.distributed.checkpoint` needs a state dict to load into, and a
    snapshot for that one would be wasted. That package accepts a tuple.
    """

    make_reference: Callable[[], Tensor]

    @staticmethod
    def of(make: Callable[[], Tensor]) -> LateReference:
        made = LateReference()
        made.make_reference = functools.cache(make)
        return made

    def __iter__(self) -> Iterator[int]:
        if callers.is_within(_LOADER):  # it is about to replace this entry
            return iter(())
        return iter(self.make_reference().tolist())

    def __len__(self) -> int:
        """A storage writer compares it with the length of its copy."""
        return sum(1 for _ in self)

    def __reduce_ex__(self, protocol: Any) -> Any:
        return tuple, (list(iter(self)),)


class Snapshots:
    """Uses no collective, because some trainers save only on rank 0.

    Args:
        token: is the same on all ranks, and another one in each start.

    Attributes:
        stores: the URL of each table that has the option `snapshots`.
    """

    def __init__(
        self,
        state: RunState,
        model: BoundModel,
        team: RankTeam,
        token: str,
        timeout: float,
    ) -> None:
        self._state = state
        self._team = team
        self._records = model.store.records
        self._model = model.name
        self._token = token
        self._timeout = timeout
        self.stores: dict[Rows, str] = {
            rows: rows.store
            for rows in model.parts.tables.values()
            if rows.store is not None
        }
        # The moment of each store's snapshot that a state has named.
        self._promised: dict[str, tuple[int, int]] = {}

    def reference(self, rows: Rows) -> Tensor | LateReference:
        """Returns the entry of a table in a model's state of the present
        step."""
        moment = self._moment()
        url = self.stores[rows]

        def make() -> Tensor:
            if self._moment() != moment:
                raise invalid(
                    f"the state dict is of step {moment[0]}, and the tables "
                    "have changed since",
                    "save it before the next step",
                )
            return SavedTable(self._take(url), url, rows.name).encode()

        is_late = callers.in_distributed_checkpoint()
        return LateReference.of(make) if is_late else make()

    def moments(self, rows: Rows) -> SavedTable:
        """Returns where an optimizer's state of the present step has moments.

        `torch.distributed.checkpoint` may need that state only to load into it.
        The model's state then takes the snapshot, or else `keep_promises` does.
        """
        url = self.stores[rows]
        if callers.in_distributed_checkpoint():
            self._promised[url] = self._moment()
            return SavedTable(self._name(url), url, rows.name)
        return SavedTable(self._take(url), url, rows.name)

    def keep_promises(self) -> None:
        """Called before the tables change in a step, and at the run's end."""
        while self._promised:
            url, moment = self._promised.popitem()
            if moment == self._moment():
                self._take(url)

    def before_load(self) -> set[str]:
        """Returns the names under which a state of the present tables would
        refer to them. Those snapshots need not exist."""
        self._promised.clear()
        return set(map(self._name, self.stores.values()))

    def _name(self, url: str) -> str:
        token = _digest(self._token, self._place(url), self._moment())
        return snapshots.make_name(self._model, self._moment()[0], token)

    def _place(self, url: str) -> tuple[int, str]:
        return self._team.layout.stage[0], url

    def _moment(self) -> tuple[int, int]:
        return self._state.progress.steps, self._team.writes

    def _take(self, url: str) -> str:
        """The first rank to claim the snapshot takes it, and the others wait.

        No round closes meanwhile, because that rank has not pushed.
        """
        with self._state.timing.saving():
            return self._claim(self._name(url), url)

    def _claim(self, name: str, url: str) -> str:
        key = f"snapshot/{_digest(self._place(url))}"
        deadline = self._timeout
        claimed = f"{name} claimed".encode()
        taken = name.encode()
        deadline += time.monotonic()
        while time.monotonic() < deadline:
            value, version = self._records.get([key]).get(key, (None, 0))
            if value == taken:
                return name
            if value == claimed:
                time.sleep(_POLL_SECONDS)
            elif self._records.commit({key: claimed}, {key: version}):
                result = None
                try:
                    self._write(name, url)
                    result = taken
                finally:
                    self._records.commit({key: result})
                return name
        raise DeadlineExceeded(
            f"another rank has not finished snapshot {name}",
            action="save a checkpoint",
            hint="pass a longer timeout= to distribute",
        )

    def _write(self, name: str, url: str) -> None:
        assert self._team.settle is not None
        self._team.settle()
        self._state.pipeline.tables.role.note_snapshot(url)
        tables = [
            table
            for rows, store in self.stores.items()
            if store == url
            for table in snapshots.stored_tables(rows)
        ]
        self._state.cluster.snapshot(name, url, tables=sorted(set(tables)))


def _digest(*parts: Any) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:16]
