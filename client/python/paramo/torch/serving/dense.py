"""Puts the dense values of versions into an attached module."""

from __future__ import annotations

import contextvars
import dataclasses
from collections.abc import Callable, Iterable
from typing import Any

import torch
from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.messages import warn
from paramo.torch.model import values
from paramo.torch.model.parts import Parts, fits
from paramo.torch.serving.binding import Weights
from paramo.torch.serving.redirect import Attributes, Redirection
from paramo.torch.tensor import transfer
from paramo.torch.tensor.events import QueuedWork


@dataclasses.dataclass(eq=False)
class Loaded:
    """Weights that are ready for requests.

    Attributes:
        originals: the dense values on the host, which nothing writes to.
        attributes: empty if the values are in the module's own tensors.
        places: the dict and the key of each dense tensor.
        stamps: each protected tensor with its count of writes.
        readers: the open requests; `Follower` counts them under its lock.
    """

    weights: Weights
    originals: dict[str, Tensor]
    attributes: Attributes
    places: dict[str, tuple[Any, str]]
    stamps: dict[str, tuple[Tensor, int]]
    readers: int = 0

    def tensor(self, name: str) -> Any:
        held, key = self.places[name]
        return held[key]


class DenseValues:
    """Stages a version beside the module's own tensors, and later in them.

    It also protects a fixed version. Once a tensor is known to be written to,
    each request gets a private copy of its original.

    Attributes:
        queued: each request notes its kernels there before it leaves.

    Threads: `attributes_for` from any; the others one at a time.
    """

    def __init__(
        self,
        model: nn.Module,
        first: Weights,
        is_fixed: bool,
        current: Callable[[], Attributes],
    ) -> None:
        parts = Parts(model)
        self._own = parts.tensors
        self._extra = parts.extra
        self._is_fixed = is_fixed
        self.queued = QueuedWork(self._own.values())
        self._buffers = frozenset(parts.buffers)
        self._written: frozenset[str] = frozenset()
        # The program's values of the buffers that stored ones have replaced.
        self._displaced: dict[str, Tensor] = {}
        self._trainable = [
            (module, names)
            for module in model.modules()
            if (names := self._names_of(module.buffers(recurse=False)))
        ]
        # `max_norm` rescales a row before each use, so it changes no result.
        self._unprotected = self._names_of(
            x.weight
            for x in model.modules()
            if getattr(x, "max_norm", None)
            if isinstance(x, nn.Embedding | nn.EmbeddingBag)
        )
        originals = self._originals(first)
        self._write(self._upload(originals))
        self._extra.load(first.extra)
        self.synchronize()
        self._current = current
        self._loading = contextvars.ContextVar[Attributes | None](
            "paramo.loading", default=None
        )
        with_state = self._extra.modules.values()
        self._redirection = Redirection(
            model,
            self._own.values(),
            self._attributes if with_state else current,
            with_state,
        )
        self.first = self._loaded(first, originals, {}, {})

    def stage(self, weights: Weights) -> Loaded:
        """Returns new tensors with these weights. The module is unchanged."""
        originals = self._originals(weights)
        memo = self._copies(originals)
        for name in self._buffers - originals.keys():
            # A later version may replace it in the module.
            if not nn.parameter.is_lazy(own := self._own[name]):
                memo[id(own)] = None if own is None else own.clone()
        attributes = self._redirection.replace(memo)
        self._load_extra(weights, attributes)
        self.synchronize()
        return self._loaded(weights, originals, attributes, memo)

    def overwrite(self, staged: Loaded) -> Loaded:
        """Copies it into the module's own tensors, which no request may use."""
        self._check_stamps(staged)
        written = self._written
        self._write(
            {
                name: x if name in written else staged.tensor(name).detach()
                for name, x in staged.originals.items()
            }
        )
        self._load_extra(staged.weights, {})
        self._written = written & self._buffers
        self.synchronize()
        return self._loaded(staged.weights, staged.originals, {}, {})

    def synchronize(self) -> None:
        """Requests may use any stream, and leave before their kernels end."""
        self.queued.wait(self._own.values())

    def attributes_for(self, loaded: Loaded) -> Attributes:
        """Returns what a new request sees instead of the module's tensors."""
        if not loaded.stamps:
            return loaded.attributes
        self._check_stamps(loaded)
        private_names = self._written.union(
            *(names for module, names in self._trainable if module.training)
        )
        if not private_names:
            return loaded.attributes
        memo = {id(x): loaded.tensor(name) for name, x in self._own.items()}
        memo |= self._copies(
            {k: x for k, x in loaded.originals.items() if k in private_names}
        )
        return self._redirection.replace(memo)

    def differs(self, loaded: Loaded) -> bool:
        """Compares all values, and so also finds writes through `data`."""
        return self._compare(loaded, list(loaded.stamps))

    def copies_for_deepcopy(self, loaded: Loaded) -> dict[int, Any]:
        """Returns a `memo` that gives a copy of the module these values."""
        if loaded.stamps or loaded.attributes:
            return self._copies(loaded.originals)
        return {}

    def _load_extra(self, weights: Weights, attributes: Attributes) -> None:
        """Lets `set_extra_state` write to these attributes, or else the own."""
        token = self._loading.set(attributes)
        try:
            self._extra.load(weights.extra)
        finally:
            self._loading.reset(token)

    def _attributes(self) -> Attributes:
        loading = self._loading.get()
        return self._current() if loading is None else loading

    def _names_of(self, tensors: Iterable[Tensor]) -> list[str]:
        ids = {id(x) for x in tensors}
        return [k for k, x in self._own.items() if id(x) in ids] if ids else []

    def _originals(self, weights: Weights) -> dict[str, Tensor]:
        """After a rollback, the module is as if it had attached to the view."""
        stored = self._buffers & weights.values.keys()
        for name in stored - self._displaced.keys():
            if not nn.parameter.is_lazy(own := self._own[name]):
                self._displaced[name] = own.detach().cpu().clone()
        return self._displaced | weights.values

    def _upload(self, found: dict[str, Tensor]) -> dict[str, Tensor]:
        plain = [k for k, x in found.items() if x.layout == torch.strided]
        moved = transfer.upload_like(
            [found[k] for k in plain], [self._own[k].data for k in plain]
        )
        return found | dict(zip(plain, moved, strict=True))

    def _write(self, found: dict[str, Tensor]) -> None:
        for name, tensor in found.items():
            own = self._own[name]
            is_alike = fits(tensor.shape, own) and not nn.parameter.is_lazy(own)
            values.put(own.data if is_alike else own, tensor)

    def _copies(self, found: dict[str, Tensor]) -> dict[int, Any]:
        """Returns tensors like the module's own, by the ids of those."""
        copies = {}
        with torch.inference_mode(False):
            for name, tensor in self._upload(found).items():
                own = self._own[name]
                values.put(copy := torch.empty_like(own.data), tensor)
                if isinstance(own, nn.Parameter):
                    copy = nn.Parameter(copy, own.requires_grad)
                copies[id(own)] = copy
        return copies

    def _loaded(
        self,
        weights: Weights,
        originals: dict[str, Tensor],
        attributes: Attributes,
        memo: dict[int, Any],
    ) -> Loaded:
        places = {
            name: (memo.get(id(held), held), key)
            for name, (held, key) in self._own.places.items()
        }
        loaded = Loaded(weights, originals, attributes, places, {})
        if self._is_fixed:
            for name in originals.keys() - set(self._unprotected):
                _stamp(loaded, name)
        return loaded

    def _check_stamps(self, loaded: Loaded) -> None:
        touched = [
            name
            for name, (tensor, count) in loaded.stamps.items()
            if private.version(tensor) != count
        ]
        if touched:  # batch norm does not count the writes to its statistics
            buffers = self._buffers & loaded.stamps.keys()
            self._compare(loaded, buffers.union(touched))

    def _compare(self, loaded: Loaded, names: Iterable[str]) -> bool:
        differing = set()
        for name in names:
            (held, key) = loaded.places[name]
            (known, count) = loaded.stamps[name]
            if held[key] is not known and private.version(known) == count:
                continue  # swapped for one call, as by `functional_call`
            if not _is_equal(held[key], loaded.originals[name]):
                differing.add(name)
                held[key] = known  # if it was reassigned
            _stamp(loaded, name)
        parameters = differing - self._written - self._buffers
        self._written |= differing
        if parameters:
            warn(
                f"the write to {', '.join(sorted(parameters))} is discarded, "
                "because an attached version never changes; write to a copy"
            )
        return bool(differing)


def _stamp(loaded: Loaded, name: str) -> None:
    tensor = loaded.tensor(name)
    loaded.stamps[name] = tensor, private.version(tensor)


def _is_equal(tensor: Tensor | None, original: Tensor) -> bool:
    if tensor is None or tensor.numel() != original.numel():
        return False
    found = tensor.detach().cpu().to_dense()
    wanted = original.to_dense().reshape(found.shape).to(found.dtype)
    return found.equal(wanted) or found.allclose(wanted, 0, 0, equal_nan=True)
