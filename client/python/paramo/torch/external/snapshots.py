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
from paramo.torch.step.module import TableModule
from paramo.torch.table import checkpoint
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
        self._state, self._team, self._records = (
            state,
            team,
            model.store.records,
        )
        self._token, self._timeout = token, timeout
        self.stores: dict[Rows, str] = {
            rows: str(module._snapshots)
            for module in model.module.modules()
            if isinstance(module, TableModule) and module._snapshots is not None
            for rows in module._rows.values()
        }

    def reference(self, rows: Rows) -> Tensor | LateReference:
        """Returns the entry of a table in a state dict of the present step."""
        moment, url = self._moment(), self.stores[rows]

        def make() -> Tensor:
            if self._moment() != moment:
                raise invalid(
                    f"the state dict is of step {moment[0]}, and the tables "
                    "have changed since",
                    "save it before the next step",
                )
            with self._state.timing.saving():
                return checkpoint.reference_to(self._take(url), url, rows)

        is_late = callers.in_distributed_checkpoint()
        return LateReference.of(make) if is_late else make()

    def _moment(self) -> tuple[int, int]:
        return self._state.progress.steps, self._team.writes

    def _take(self, url: str) -> str:
        """The first rank to claim the snapshot takes it, and the others wait.

        No round closes meanwhile, because that rank has not pushed.
        """
        place = self._team.layout.stage[0], url
        own = _digest(self._token, place, self._moment())
        name = f"torch-{self._state.progress.steps}-{own}"
        key, deadline = f"snapshot/{_digest(place)}", self._timeout
        claimed, taken = f"{name} claimed".encode(), name.encode()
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
        tables = [
            table
            for rows, store in self.stores.items()
            if store == url
            for table in checkpoint.stored_tables(rows)
        ]
        self._state.cluster.snapshot(name, url, tables=sorted(set(tables)))


def _digest(*parts: Any) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:16]
