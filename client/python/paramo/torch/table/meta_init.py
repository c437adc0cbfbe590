"""Finds out how a program initializes its embeddings on the meta device.

The conventional methods of the model are replayed. The version of a weight
counts the writes that the program has really made, except those through `data`
and `trunc_normal_`. It shows whether a method was called, and whether other
code has written too.
"""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Collection, Iterable, Iterator
from typing import Any, NamedTuple

from torch import Tensor, nn

from paramo.rules import Constant, Initializer, Normal
from paramo.torch import foreign, private
from paramo.torch.messages import invalid, warn
from paramo.torch.table import replay, torchrec_configs
from paramo.torch.table.replay import Effect, Write

_METHODS = (
    "reset_parameters",
    "_reset_parameters",
    "_init_weights",
    "init_weights",
)
_UNSEEN = "writes that the meta device has not recorded"


class Start(NamedTuple):
    """Describes the initial rows of one embedding.

    Attributes:
        source: the function that the program uses; None for PyTorch's default.
        inexact: what the initializer does not reproduce.
        is_refused: `inexact` comes from the embedding's own definition.
    """

    initializer: Initializer = Normal(1)
    source: str | None = None
    inexact: str | None = None
    is_refused: bool = False

    @property
    def has_unseen_writes(self) -> bool:
        return self.inexact == _UNSEEN

    def after(self, writes: Iterable[Write], source: str | None) -> Start:
        start = self
        for write in writes:
            if write.initializer:
                start = Start(write.initializer, source, write.inexact)
            else:
                start = start._replace(
                    initializer=_scaled(start.initializer, write.factor),
                    source=source,
                    inexact=start.inexact or write.inexact,
                )
        return start

    def check(self, path: str) -> None:
        if self.is_refused:
            raise invalid(
                f"the servers cannot initialize {path or 'the model'} with "
                f"{self.source}, because of {self.inexact}",
                'pass table_options={"init": paramo.Uniform(bound)}',
            )


@dataclasses.dataclass(frozen=True)
class _Method:
    """Is a method that initializes `owner`, or each module that it is given."""

    owner: nn.Module
    name: str

    def __call__(self, module: nn.Module) -> None:
        method = getattr(module, self.name)
        parameters = inspect.signature(method).parameters.values()
        if any(
            x.default is x.empty and x.kind <= x.POSITIONAL_OR_KEYWORD
            for x in parameters
        ):
            module.apply(method)
        else:
            method()

    def __str__(self) -> str:
        return f"{type(self.owner).__name__}.{self.name}"


class MetaInitialization:
    """Examines a model before any of its meta tensors is allocated.

    Attributes:
        starts: by embedding.
    """

    def __init__(self, model: nn.Module, embeddings: Collection[Any]) -> None:
        self._embeddings = embeddings
        self._configs = torchrec_configs.by_embedding(model)
        self._depths = {
            x: k.count(".") + bool(k) for k, x in model.named_modules()
        }
        self._members = {
            x: set(x.modules()) for x in self._depths if embeddings
        }
        self._effects: dict[_Method, dict[Any, Effect]] = {}
        self._called: dict[_Method, None] = {}
        self.starts = {x: self._start_of(x) for x in embeddings}

    def initialize(self, allocated: Collection[Tensor]) -> None:
        """Repeats the model's methods for the tensors that are not tables."""
        inner_first = sorted(self._called, key=lambda x: -self._depths[x.owner])
        for method in inner_first if allocated else ():
            try:
                replay.apply(method.owner, method, allocated)
            except Exception as error:
                warn(
                    f"{method} has not initialized the dense layers that were "
                    f"on the meta device ({error}). Create them on a real "
                    "device"
                )

    def _start_of(self, embedding: Any) -> Start:
        start, versions = self._own_start(embedding)
        observed = private.version(embedding.weight) - versions
        found = dict(self._candidates(embedding))
        called, is_explained = _choose(found, observed)
        for method in called:
            start = start.after(found[method].writes, str(method))
            self._called[method] = None
        if is_explained:
            return start
        return start._replace(inexact=_UNSEEN, is_refused=False)

    def _own_start(self, embedding: Any) -> tuple[Start, int]:
        """Returns what the embedding's constructor and TorchRec's `init_fn`
        give, and the version at which they leave the weight."""
        reset = _Method(embedding, "reset_parameters")
        effect = _effect_on(embedding, reset)
        is_default = type(embedding).reset_parameters in (
            nn.Embedding.reset_parameters,
            nn.EmbeddingBag.reset_parameters,
        )
        start = Start().after(effect.writes, None if is_default else str(reset))
        versions = effect.versions
        if config := self._configs.get(embedding):
            effect = _effect_on(embedding, lambda x: config.init_fn(x.weight))
            start = start.after(effect.writes, "its init_fn")
            # Only a collection of bags skips the function on the meta device.
            versions += effect.versions * isinstance(embedding, nn.Embedding)
        return start._replace(is_refused=bool(start.inexact)), versions

    def _candidates(self, embedding: Any) -> Iterator[tuple[_Method, Effect]]:
        """Yields a method of each enclosing module that has one for the
        embedding, innermost first, as constructors run."""
        owners = [x for x, own in self._members.items() if embedding in own]
        owners.sort(key=lambda x: -self._depths[x])
        has_transformer = False
        for owner in owners[1:]:
            names: Iterable[str] = _METHODS
            if _is_transformer(owner):  # only the innermost one initializes
                names = () if has_transformer else ("_init_weights",)
                has_transformer = True
            for method in (_Method(owner, x) for x in names):
                effect = self._effects_of(method).get(embedding)
                if effect and effect.writes:
                    yield method, effect
                    break

    def _effects_of(self, method: _Method) -> dict[Any, Effect]:
        if not hasattr(type(method.owner), method.name):
            return {}
        if method not in self._effects:
            found = replay.observe(method.owner, method, self._embeddings)
            self._effects[method] = found or {}
        return self._effects[method]


def _effect_on(embedding: Any, initialize: replay.Initialize) -> Effect:
    found = replay.observe(embedding, initialize, [embedding])
    failure = Effect([Write(inexact="an error on the meta device")], 0)
    return found[embedding] if found else failure


def _choose(
    found: dict[_Method, Effect], observed: int
) -> tuple[list[_Method], bool]:
    """Returns the methods that the program has called, and whether they explain
    the `observed` versions. That number is negative in a copy of a model."""
    counts = {
        method: 0 if _was_skipped(method.owner) else effect.versions
        for method, effect in found.items()
    }
    if observed < 0 or observed == sum(counts.values()):
        return list(found), True
    if observed == 0:
        return [x for x in found if not counts[x]], True
    matching = [x for x in found if counts[x] == observed]
    return matching[-1:] or list(found), bool(matching)


def _is_transformer(module: nn.Module) -> bool:
    return foreign.is_instance(
        module, "transformers.modeling_utils", "PreTrainedModel"
    )


def _was_skipped(module: nn.Module) -> bool:
    """Transformers does not initialize under `torch.device("meta")`."""
    return (
        _is_transformer(module)
        and not getattr(module, "_is_hf_initialized", False)
        and all(x.is_meta for x in module.parameters())
    )


def _scaled(initializer: Any, factor: float) -> Initializer:
    [value] = dataclasses.astuple(initializer)
    is_signed = isinstance(initializer, Constant)
    scaled: Initializer = type(initializer)(
        value * (factor if is_signed else abs(factor))
    )
    return scaled
