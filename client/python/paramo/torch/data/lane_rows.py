"""What the owner of a lane stores without a commit of the ledger.

The rows are in the table of receipts; see docs/formats/position.md.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np

from paramo.torch.data.ledger import CLAIM_BITS, Lane
from paramo.torch.data.receipts import WIDTH, Keys, Receipts, first_key, pack

# No optimizer has these parts.
_END = 252
_STATES = (253, 254)
_SHIFTS = np.array([0, 8, 16], np.uint32)  # a float holds three bytes
_ROW_BYTES = WIDTH * len(_SHIFTS)


class LaneRows:
    """Each lane has its own rows, so the workers' writes never conflict.

    A write is not atomic across shards. A loader's states therefore alternate
    between two places, and a reader takes the later one that is complete.
    """

    def __init__(self, receipts: Receipts) -> None:
        self._receipts = receipts
        self._own: dict[int, list[Any]] = {}  # the last written state, by claim
        self._writes = 0

    def store_state(self, lane: Lane, state: list[Any]) -> None:
        data = json.dumps(state).encode()
        head = pack(lane.claim, len(data) << 32 | zlib.crc32(data))
        padded = data + bytes(-len(data) % _ROW_BYTES)
        digits = np.frombuffer(padded, np.uint8).reshape(-1, WIDTH, 3)
        body = (digits << _SHIFTS).sum(2).astype(np.float32)
        # A reader could not tell which of two such states is the later one.
        last = self._own.get(lane.claim)
        self._writes += not (last and _rank_of(last) == _rank_of(state))
        first = first_key(lane.slot, _STATES[self._writes % 2])
        keys = np.arange(first, first + 1 + len(body), dtype=np.uint64)
        self._receipts.push(keys, np.concatenate([head, body]))
        self._own = {lane.claim: state}

    def load_states(self, lanes: Iterable[Lane]) -> None:
        """Sets the `state` of each lane whose owner has stored one."""
        places = []
        for lane in lanes:
            if lane.claim in self._own:
                lane.state = self._own[lane.claim]
            elif lane.owner and (lane.offset or lane.covers):
                places += [(lane, first_key(lane.slot, x)) for x in _STATES]
        found = list(self._read_states(places)) if places else []
        for lane, state in sorted(found, key=lambda x: _rank_of(x[1])):
            lane.state = state

    def share_ends(
        self, lanes: Sequence[Lane], own: dict[int, int], epoch: int
    ) -> dict[int, int]:
        """Does what `Keeper.share_ends` describes."""
        keys = _keys(first_key(lane.slot, _END) for lane in lanes)
        # A partition keeps its claim from one epoch to the next.
        tags = [(lane.claim + epoch) % 2**CLAIM_BITS for lane in lanes]
        posted = [i for i, lane in enumerate(lanes) if lane.claim in own]
        rows = [pack(tags[i], own[lanes[i].claim]) for i in posted]
        self._receipts.push(keys[posted], np.concatenate(rows))
        found, ends = self._receipts.read(keys, in_job=False)
        return {
            lane.claim: int(ends[i])
            for i, lane in enumerate(lanes)
            if lane.owner and found[i] == tags[i]
        }

    def _read_states(
        self, places: list[tuple[Lane, int]]
    ) -> Iterable[tuple[Lane, list[Any]]]:
        """Takes two calls, however many lanes there are."""
        heads = _keys(first for _, first in places)
        tags, values = self._receipts.read(heads, in_job=False)
        stored = []
        keys = list[int]()
        for index, (lane, first) in enumerate(places):
            if tags[index] == lane.claim:
                size, checksum = divmod(int(values[index]), 2**32)
                stored.append((lane, len(keys) * _ROW_BYTES, size, checksum))
                keys += range(first + 1, first + 1 - (-size // _ROW_BYTES))
        if not keys:
            return
        rows = self._receipts.pull(_keys(keys), in_job=False).astype(np.uint32)
        data = (rows[..., None] >> _SHIFTS).astype(np.uint8).tobytes()
        for lane, start, size, checksum in stored:
            if zlib.crc32(text := data[start : start + size]) == checksum:
                yield lane, json.loads(text)


def _rank_of(state: list[Any]) -> tuple[int, int]:
    """Of two states at one offset, the later one also has the checksums."""
    return state[0], len(state)


def _keys(numbers: Iterable[int]) -> Keys:
    return np.fromiter(numbers, np.uint64)
