"""The part of `Cluster` that tables, tensors and jobs depend on."""

from typing import Any, NamedTuple, Protocol, TypeVar

from paramo.futures import Future

T = TypeVar("T")


class Ack(NamedTuple):
    """The answer to a push.

    Attributes:
        lsn: highest log position over the shards that it touched.
        replicas: lowest number of servers that have it.
        staleness: steps that the pusher was ahead of the slowest worker of its
            job; 0 outside a job.
        clock: lowest clock that all live workers have finished.
        applied, accumulated, dropped: sections (one per table and shard) by
            outcome: done; kept for an open round; too late for their round.
        rows_skipped: rows left as they were, because the gradient was not
            finite.
    """

    lsn: int
    replicas: int
    staleness: int
    clock: int
    applied: int
    accumulated: int
    dropped: int
    rows_skipped: int


class Connection(Protocol):
    """Sends requests, within the current job's step if there is one."""

    _core: Any
    _job: Any
    _before_write: Any

    @property
    def closed(self) -> bool: ...

    def _has_joined(self) -> bool: ...

    def _pull(
        self, parts: list[Any], deadline: float | None, **more: Any
    ) -> None: ...

    def _push(
        self, parts: list[Any], deadline: float | None, **more: Any
    ) -> Ack: ...

    def _pull_async(
        self, parts: list[Any], answer: T, deadline: float | None, **more: Any
    ) -> Future[T]: ...

    def _push_async(
        self, parts: list[Any], deadline: float | None, **more: Any
    ) -> Future[Ack]: ...

    def _edit(self, parts: list[Any], deadline: float | None) -> Ack: ...

    def _scanner(
        self,
        table: Any,
        state: bool,
        batch_rows: int | None,
        deadline: float | None,
    ) -> Any: ...

    def _topk(
        self,
        table: Any,
        queries: Any,
        k: int,
        metric: str,
        deadline: float | None,
        allow: Any,
        exclude: Any,
    ) -> tuple[int, bytearray, bytearray]: ...
