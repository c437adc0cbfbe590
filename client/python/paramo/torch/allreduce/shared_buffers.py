"""Keeps the buffers of a model equal on all members of a group."""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterable

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from paramo.group import Group
from paramo.model_state import assign
from paramo.torch.allreduce.replica import Replica
from paramo.torch.messages import DenseTrafficWarning, invalid, warn
from paramo.torch.model.statistics import is_large, overflowed
from paramo.torch.tensor import transfer

# As for the dense layers on the servers; this takes 13 ms at 10 Gbit/s.
_WARNED_BYTES = 16_000_000


class SharedBuffers:
    """Averages floating-point buffers over the members that changed them.

    Any other buffer is copied from the first such member. A buffer that no
    member changes, such as a mask, does not travel. A member whose running
    statistics have overflowed counts as not having changed them.

    A member without peers keeps no copy of a large buffer. The agreed value of
    such a buffer is then the model's own tensor.
    """

    def __init__(self, replica: Replica) -> None:
        self._model = replica.tensors
        self._agreed = replica.buffers
        self._earlier = replica.earlier_buffers
        self._entries = replica.state.select(names=self._agreed).entries
        self._varies: set[str] = set()  # BatchNorm's need no comparison
        self._results: dict[str, Tensor] = {}
        self._overflowed: set[str] = set()
        self._uncopied: set[str] = set()
        self._large_exchanges = 0

    def __len__(self) -> int:
        return len(self._entries)

    def changed(self, has_peers: bool) -> bytes:
        """Returns one byte per buffer; 1 if this member has to share it."""
        differs = {}
        unknown = set()  # a peer has joined since they had a copy
        self._overflowed = overflowed(self._model, self._agreed)
        for entry in self._entries:
            name = entry.name
            tensor = self._model[entry.name]
            if getattr(tensor, "shape", None) != entry.shape:
                raise invalid(
                    f"buffer {name!r} no longer has shape {list(entry.shape)}",
                    f'pass kinds={{"{name}": "local"}} to leave it unshared',
                )
            if not has_peers and is_large(name, tensor):
                self._agreed[name] = tensor.data
                self._uncopied.add(name)
                continue
            if name in self._uncopied:
                self._agreed[name] = tensor.detach().clone()
                self._uncopied.remove(name)
                unknown.add(name)
            agreed = self._agreed[name] = self._agreed[name].to(tensor.device)
            if name not in self._varies:
                differs[name] = (tensor != agreed).any()
        flags = transfer.download_all(list(differs.values()))
        changed = self._varies.union(itertools.compress(differs, flags))
        changed = (changed | unknown) - self._overflowed - self._uncopied
        return bytes(entry.name in changed for entry in self._entries)

    def exchange(self, group: Group, shares: NDArray[np.floating]) -> None:
        """Computes the new values, and leaves the model alone.

        Args:
            shares: [buffers, size]: each member's fraction of the examples, or
                0 if it has not changed the buffer.
        """
        self._results = {}
        averaged: dict[str, float] = {}  # this member's weight in each mean
        copied: dict[int, list[str]] = {}  # by the first rank with a change
        for index in np.flatnonzero(shares.any(1)):
            entry = self._entries[index]
            row = shares[index]
            if "float" in entry.dtype and entry.kind != "constant":
                averaged[entry.name] = float(row[group.rank] / row.sum())
                if entry.kind == "statistic":
                    self._varies.add(entry.name)
            else:
                copied.setdefault(int(row.nonzero()[0][0]), []).append(
                    entry.name
                )
        if averaged:
            # In float64, the mean of equal float32 values is that value.
            own = self._flat(averaged)
            sizes = [len(x) for x in own]
            flat = torch.zeros(sum(sizes), dtype=torch.float64, device="cpu")
            for part, values, share in zip(
                flat.split(sizes), own, averaged.values(), strict=True
            ):
                if share:  # otherwise the values may be infinite
                    part.copy_(values).mul_(share)
            means = group.all_reduce(flat).split(sizes)
            self._results.update(zip(averaged, means, strict=True))
        for root, names in copied.items():
            parts = [x.view(torch.uint8) for x in self._flat(names)]
            flat = group.broadcast(torch.cat(parts), root)
            pieces = flat.split([len(x) for x in parts])
            for name, raw in zip(names, pieces, strict=True):
                self._results[name] = raw.clone().view(self._model[name].dtype)

    def deliver(self) -> None:
        """Writes the results of `exchange` to the model."""
        targets = [self._agreed[name] for name in self._results]
        results = transfer.upload_like(
            [x.to(self._agreed[k].dtype) for k, x in self._results.items()],
            targets,
        )
        for name, values in zip(self._results, results, strict=True):
            agreed = self._agreed[name]
            if name not in self._earlier:
                self._earlier[name] = agreed.clone()
            agreed.copy_(values.view(agreed.shape))
            # `data` keeps the version, which a retained graph would check.
            assign(self._model[name].data, agreed)
        for name in self._overflowed - self._results.keys():
            assign(self._model[name].data, self._agreed[name])

    def warn_of_traffic(self) -> None:
        """Warns at the second exchange of large buffers. The first one may only
        follow the arrival of a peer."""
        large = {
            name: self._agreed[name].nbytes
            for name in sorted(self._results)
            if is_large(name, self._agreed[name])
        }
        if sum(large.values()) < _WARNED_BYTES:
            return
        self._large_exchanges += 1
        if self._large_exchanges == 2:
            warn(
                f"the workers exchange {sum(large.values()) / 1e6:.0f} MB of "
                "buffers in each step that changes them. If each worker may "
                "keep its own values, which are then not saved, pass kinds="
                + json.dumps(dict.fromkeys(large, "local")),
                DenseTrafficWarning,
            )

    def _flat(self, names: Iterable[str]) -> list[Tensor]:
        hosts = transfer.download_all([self._model[x].detach() for x in names])
        return [x.contiguous().as_strided([x.numel()], [1]) for x in hosts]
