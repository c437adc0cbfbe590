"""One pass over a loader: where it can resume, and whether it did so."""

from __future__ import annotations

import base64
import copy
import itertools
import pickle
import zlib
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from torch import Tensor

from paramo.errors import InvalidArgument
from paramo.torch.messages import NEW_RUN, invalid, warn
from paramo.torch.model.values import decode, encode
from paramo.torch.private import tree_leaves
from paramo.torch.step.batch_tensors import tensors_of

# These bound the time for a batch's checksums, which are stored.
_TENSORS_MAX = 32
_VALUES_MAX = 256


class Point(NamedTuple):
    """A place in a loader, after `offset` batches.

    Attributes:
        state: the loader's there, or None.
        checks: the checksums that the next batch has and the last one lacks.
            This leaves out constant tensors, which identify no example.
        order: for a loader that `may_shuffle`, the result of `save_order`.
    """

    offset: int = 0
    state: Any = None
    checks: Sequence[int] = ()
    order: str = ""

    @staticmethod
    def decode(stored: list[Any]) -> Point:
        offset, text, *others = stored
        return Point(offset, text and decode(base64.b64decode(text)), *others)


class LoaderPass:
    """Notes points while it is iterated, which may be on another thread.

    It takes a state only after a batch. Before the first one, torchdata's
    distributed sampler and Hugging Face's streams report the previous epoch.

    Args:
        point: where the pass begins if that has a state, and what it verifies.
        trained: the number of batches that the epoch has had.

    Attributes:
        start: the offset before its first batch.
        is_restored: the loader has got the point's state.
    """

    def __init__(
        self, loader: Any, has_state: bool, point: Point, trained: int
    ) -> None:
        self._loader = loader
        self._point = point
        self._trained = trained
        self.has_state = has_state
        self.start = 0
        self._points: dict[int, Point] = {}
        self._base = getattr(loader, "base_dataloader", loader)  # Accelerate
        self._dataset = getattr(self._base, "dataset", loader)
        self._persists = getattr(self._base, "persistent_workers", False)
        # Each process that persists needs a batch to leave the previous epoch.
        lags = self._persists and hasattr(self._dataset, "state_dict")
        self._first_usable = self._base.num_workers if lags else 1
        self.is_restored = has_state and trained > 0 and point.state is not None
        if self.is_restored:
            self.start = point.offset
            loader.load_state_dict(point.state)

    def __iter__(self) -> Iterator[Any]:
        return self._watch(iter(self._loader))

    def point_at(self, offset: int) -> Point | None:
        return self._points.get(offset)

    def last_checked(self, trained: int) -> int:
        """Returns the best offset to store, or 0. A restart from it loads the
        last trained batch again, to verify it."""
        known = list(self._points)
        ends = (x for x in known if x - 1 in known and x <= max(trained, 2))
        return max(ends, default=1) - 1

    def stored(self, offset: int) -> list[Any]:
        """Returns a point as the ledger has it, and forgets earlier ones."""
        for earlier in [x for x in list(self._points) if x < offset]:
            del self._points[earlier]
        point = self._points[offset]
        return [offset, self._encode(point.state), list(point.checks)]

    def close(self) -> None:
        """Hugging Face's streams would apply the loaded state in every later
        epoch of the same number, so in all unless the program sets it."""
        if not self.is_restored:
            return
        inner = getattr(self._dataset, "__dict__", {}).values()
        for each in self._dataset, *inner:
            if "_starting_state_dict" in getattr(each, "__dict__", ()):
                each._starting_state_dict = None
                if self._persists:  # this makes torchdata start new processes
                    self._base.load_state_dict({})

    def _watch(self, batches: Iterator[Any]) -> Iterator[Any]:
        offset = self.start
        before = set[int]()
        for offset, batch in enumerate(batches, self.start + 1):
            if offset == self._point.offset + 1:
                self._verify(batch)
            is_recent = offset >= self._trained - 1
            if is_recent if self.has_state else offset <= 2:
                now = checksums(batch)
                self._note(offset, sorted(now - before))
                before = now
            yield batch
        if offset < self._trained:
            raise invalid(
                f"the loader has ended after {offset} batches, but "
                f"{self._trained} of this epoch were trained",
                f"give this worker its earlier data. {NEW_RUN}",
            )

    def _note(self, offset: int, checks: list[int]) -> None:
        if last := self._points.get(offset - 1):
            self._points[offset - 1] = last._replace(checks=checks)
        is_usable = self.has_state and offset >= self._first_usable
        state = self._loader.state_dict() if is_usable else None
        self._points[offset] = Point(offset, copy.deepcopy(state))

    def _verify(self, batch: Any) -> None:
        """One equal tensor suffices, since others may be random transforms."""
        checks = self._point.checks
        if checks and checksums(batch).isdisjoint(checks):
            raise other_order_error()

    def _encode(self, state: Any) -> str | None:
        if state is None or not self.has_state:
            return None
        try:
            decode(data := encode(state))
        except (pickle.PickleError, AttributeError, TypeError):
            self.has_state = False
            warn(
                "the loader's state_dict cannot be saved, so a restart skips "
                "batches by loading them. Keep only tensors, numbers, strings, "
                "lists and dicts in it"
            )
            return None
        return base64.b64encode(data).decode()


def other_order_error() -> InvalidArgument:
    return invalid(
        "the loader has other batches than when its epoch began, so it cannot "
        "continue without skipping examples",
        "give each worker its earlier data and $RANK, and read a shuffle "
        "buffer through a plain DataLoader. If the order is lost, pass a new "
        "loader object, or in a restart a new run= and abandon=True; then seed "
        "the shuffle from optimizer.epoch, or use a paramo.torch.Sampler",
    )


def checksums(batch: Any) -> set[int]:
    """Of the start of each CPU tensor, or else of the strings and integers."""
    parts = [
        x.flatten()[:_VALUES_MAX].double().numpy().tobytes()
        for x in itertools.islice(tensors_of(batch), _TENSORS_MAX)
        if type(x) is Tensor and x.is_cpu and not x.is_quantized
    ]
    if not parts:
        leaves = tree_leaves(batch)[:_VALUES_MAX]
        plain = [x for x in leaves if type(x) in (str, bytes, int)]
        parts = [ascii(plain).encode()]
    return set(map(zlib.crc32, parts))
