"""Records a run's last step, so that a save can tell what has changed since."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any

from torch import Tensor, nn
from torch.optim import Optimizer

from paramo.model_state import is_running_statistic
from paramo.torch import private
from paramo.torch.messages import invalid
from paramo.torch.model.bound import BoundModel
from paramo.torch.run.save_facts import Change, Changes, LeftOut
from paramo.torch.run.tracked import (
    Tracked,
    are_equal,
    has_values,
    share_memory,
)
from paramo.torch.run.tracked_set import TrackedSet
from paramo.torch.tensor import sharded


class LastStep:
    """Is the only record of the dense layers and buffers of the last step.

    It compares exactly where it has the earlier values, and elsewhere by
    versions and samples. What a save stores depends only on `Structure`.

    Attributes:
        bases: returns the last pulled values of the parameters that the servers
            train, for all optimizers of the model.
        usual: the tensors that the loop writes between its steps, as a clamp
            or a forward pass does.
        saved: the change that a request has saved since the last step.
        lost: the tensors of `LeftOut.lost`, within `storable`.
    """

    def __init__(self, model: BoundModel | None, optimizer: Optimizer) -> None:
        self.bases: Callable[[], Mapping[Tensor, Tensor]] = dict
        self.usual: set[Tracked] = set()
        self.saved = Change.NONE
        self.lost: list[Tensor] = []
        self.steps = 0
        # The loaded tensors, and a copy of their values if one is needed.
        self.loads: dict[Tracked, Tensor | None] = {}
        self._model = model
        self._optimizer = optimizer
        self._assigned: list[Tracked] = []  # by a load, since the last step
        self._tracked = TrackedSet(model, optimizer)
        self._writes = Counter[Tracked]()  # the steps that found new values
        self._left_out: LeftOut | None = None  # within `storable`

    def begin(self) -> None:
        self._tracked.refresh()

    def before_step(self) -> None:
        """Learns the usual writes. One through `data` shows only in the values,
        which are compared after the steps 1, 2, 4 and so on.

        Raises:
            InvalidArgument: a load has replaced a parameter of the optimizer.
        """
        if self._assigned:
            self._check_assigned()
        if self.loads:
            return
        # Before the first step, the program may initialize its parameters.
        touched = self._tracked.touched()
        self.usual = {x for x in touched if self.steps or not x.is_parameter}
        self.usual |= {x for x, count in self._writes.items() if count > 1}
        if self.steps and self._is_thorough():
            self._learn([x for x in self._tracked if _differs(x, x.copy)])

    def note_uploaded(self, parameters: Iterable[Tensor]) -> None:
        """Takes the parameters whose new values a step sends to the servers."""
        if self.steps and not self.loads:
            self._learn([*filter(None, map(self._tracked.find, parameters))])

    def after_step(self, counts: bool) -> None:
        """Makes all changes so far a part of training. The forward pass of a
        step that does not count stays outside it."""
        self.steps += counts
        kept = set() if counts else set(filter(self._is_usual, self._buffers()))
        written = {*self.usual, *self.loads}
        self._tracked.follow(written, kept - {*self.loads}, self._is_thorough())
        self.loads = {}
        self.saved = Change.NONE

    def note_state(self) -> None:
        """Takes the present values as trained ones, such as those of a peer."""
        self.note_saved(Change.NONE)

    def note_saved(self, change: Change) -> None:
        """Follows a save of this change that the program has asked for."""
        self._accept(self._tracked)
        self.loads = {}
        self.saved = change

    def note_saved_buffers(self) -> None:
        self._accept(self._buffers())

    def note_load(
        self, layer: nn.Module, state: Mapping[str, Any], assigns: bool
    ) -> list[Tensor]:
        """Precedes the load of a layer's own tensors, and returns them.

        Args:
            state: the loaded values, by their keys in the layer.
        """
        self._tracked.refresh()
        found = []
        for held, key in private.saved_tensors(layer):
            if own := key in state and self._tracked.at(held, key):
                is_in_place = share_memory(held[key], own.memory)
                self._note_load(own, state[key], is_in_place and not assigns)
                self._assigned += [own] * assigns
                found.append(own.tensor)
        return found

    @contextlib.contextmanager
    def storable(self) -> Iterator[LeftOut]:
        """Lets a save within the block read the module's values, however they
        were assigned. Where it cannot, the save reads the trained values."""
        with contextlib.ExitStack() as undo:
            if self._left_out is None:
                self._left_out = self._show(undo)
                undo.callback(setattr, self, "_left_out", None)
            yield self._left_out

    def describe(self, pulled: Collection[Tensor] = ()) -> Changes:
        """Returns the changes that a save within `storable` would store.

        Args:
            pulled: the parameters that the servers train for this optimizer.
        """
        bases = self.bases()
        earlier = {
            x: bases.get(x.tensor, x.copy)
            for x in self._tracked
            if x.tensor in pulled or x.tensor not in bases
        }
        differing = [x for x in earlier if _differs(x, earlier[x])]
        unsure = [x for x in earlier if earlier[x] is None and x.is_touched()]
        written = differing + unsure
        if self._tracked.is_on_servers:  # which lack even a usual write
            weights = missing = [x for x in differing if x.tensor in pulled]
        else:
            weights = [x for x in written if x.is_parameter]
            missing = list(filter(self._replaces_step, differing))
        unusual = [x for x in written if not self._is_usual(x)]
        kind = Change.USUAL if weights else Change.NONE
        if self.loads or unusual:
            kind = Change.LOAD if self.loads else Change.WRITE
        return Changes(
            max(kind, self.saved),
            bool(missing),
            tuple(x.name for x in dict.fromkeys(weights + unusual)),
            is_lost=any(earlier[x] is None for x in missing),
        )

    def values(self) -> dict[Tensor, Tensor]:
        """Returns the last step's values of the tensors that the program has
        changed, unless the loop makes all those changes after every step."""
        differing = [x for x in self._tracked if _differs(x, x.copy)]
        if not (self.steps and any(map(self._replaces_step, differing))):
            return {}
        return {x.current(): x.copy for x in differing if x.copy is not None}

    @contextlib.contextmanager
    def without_changes(self) -> Iterator[None]:
        """Lets the block work on `values`. If there are any, all tensors then
        return to the values that the program has given them."""
        with contextlib.ExitStack() as undo:
            if earlier := self.values():  # the change keeps its priority
                undo.callback(setattr, self, "saved", self.describe().kind)
                for own in self._tracked:
                    if has_values(tensor := own.current()):
                        values = earlier.get(tensor, tensor)
                        own.show(own.converted(values), undo)
            yield

    @contextlib.contextmanager
    def earlier_buffers(self) -> Iterator[list[Tensor]]:
        """Gives the buffers the values of the last step within the block.

        Yields the dense tensors whose values of that time the record lacks.
        """
        unknown = []
        with contextlib.ExitStack() as undo:
            for own in self._tracked:
                if not own.is_parameter and own.copy is not None:
                    own.show(own.converted(own.copy), undo)
                elif own.is_parameter or own.is_touched():
                    unknown.append(own.current())
            yield unknown

    def _show(self, undo: contextlib.ExitStack) -> LeftOut:
        structure = self._tracked.structure()
        names = [*structure.changed, *structure.unfit]
        bases = self.bases()
        lost = []
        for own in (x for x in self._tracked if x.memory is not None):
            tensor = structure.present.get(own)
            values = own.memory
            if structure.changed:
                trained = self.loads.get(own, bases.get(own.tensor, own.copy))
                if trained is None and own not in self.loads:
                    lost += [own] * own.differs(values, None)
                elif trained is not None and not are_equal(values, trained):
                    values = own.converted(trained)
                if tensor is not None and not are_equal(tensor, values):
                    names += own.places
            elif tensor is not None and own.is_read(tensor):
                continue
            elif tensor is not None:
                values = own.converted(tensor)
            own.show(values, undo)
            if self._model:  # no version shows that these values come and go
                undo.callback(self._model.values.forget_saved, [own.name])
        self.lost = [x.current() for x in lost]
        lost_names = tuple(x.name for x in lost)
        return LeftOut(tuple(dict.fromkeys([*names, *lost_names])), lost_names)

    def _note_load(self, own: Tracked, loaded: Any, is_in_place: bool) -> None:
        memory = own.memory
        is_first = own not in self.loads
        self.loads.setdefault(own)
        if memory is None or not has_values(loaded):
            return
        is_sharded = any(map(sharded.is_sharded, (memory, loaded)))
        if is_sharded or loaded.shape != memory.shape:
            return
        if is_first and self.steps and not self._tracked.is_on_servers:
            if own.copy is None and not own.differs(memory, None):
                own.copy = memory.to("cpu", copy=True)  # until the next step
            elif self._is_usual(own):
                self._tracked.record({own})
        if not is_in_place:  # a cast module would round the loaded values
            own.memory = own.converted(loaded)
        # A load before the first step is no reason to copy a large model.
        if self.steps or own.copy is not None:
            self.loads[own] = loaded.detach().to("cpu", memory.dtype, copy=True)

    def _check_assigned(self) -> None:
        trained = {x for y in self._optimizer.param_groups for x in y["params"]}
        for own in self._assigned:
            held, key = own.places[own.name]
            if own.tensor in trained and own.tensor.requires_grad:
                if key in held and held[key] not in trained:
                    raise invalid(
                        f"load_state_dict(assign=True) has replaced {own.name},"
                        " so the optimizer would no longer train it",
                        "leave out assign=, or load before you create the "
                        "optimizer",
                    )
        self._assigned = []

    def _accept(self, tracked: Iterable[Tracked]) -> None:
        chosen = {x for x in tracked if x.memory is not None}
        for own in chosen:
            if own.is_read(tensor := own.current()):
                own.memory = tensor.data
            own.version = private.version(own.tensor)
        self._tracked.record(chosen)

    def _replaces_step(self, own: Tracked) -> bool:
        return own in self.loads or (own.is_parameter and own not in self.usual)

    def _is_usual(self, own: Tracked) -> bool:
        return own in self.usual or is_running_statistic(own.name)

    def _buffers(self) -> Iterator[Tracked]:
        return (x for x in self._tracked if not x.is_parameter)

    def _is_thorough(self) -> bool:
        return self.steps & (self.steps - 1) == 0

    def _learn(self, written: list[Tracked]) -> None:
        self._writes.update(written)
        self.usual.update(written)


def _differs(own: Tracked, earlier: Tensor | None) -> bool:
    return own.differs(own.current(), earlier)
