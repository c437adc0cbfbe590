"""Records a run's last step, so that a save can tell what has changed since."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from torch import Tensor, nn
from torch.optim import Optimizer

from paramo.model_state import is_running_statistic
from paramo.torch import private
from paramo.torch.model.bound import BoundModel
from paramo.torch.run.save_facts import Change, Changes, LeftOut
from paramo.torch.run.structure import Structure
from paramo.torch.run.tracked import Tracked, are_equal, has_values
from paramo.torch.run.tracked_set import TrackedSet
from paramo.torch.tensor import sharded

_Bases = Callable[[], Mapping[Tensor, Tensor]]


class LastStep:
    """Is the only record of the dense layers and buffers of the last step.

    It compares exactly where it has the earlier values, and elsewhere by
    versions and samples. What a save stores depends only on `Structure`.

    Attributes:
        bases: returns the last pulled values of the parameters that the servers
            train for this run, of which this record therefore keeps no copy.
        all_bases: likewise, for all optimizers of the model.
        usual: the tensors that the loop writes between its steps, as a clamp
            or a forward pass does.
    """

    def __init__(self, model: BoundModel | None, optimizer: Optimizer) -> None:
        self._model = model
        self._is_on_servers = model is None or model.dense == "servers"
        self._tracked = TrackedSet(model, optimizer, self._is_on_servers)
        self.bases: _Bases = dict
        self.all_bases: _Bases = dict
        self.usual: set[Tracked] = set()
        self._writes = Counter[Tracked]()  # the steps that found new values
        self._steps = 0
        self._loads: set[Tracked] = set()
        self._saved = Change.NONE  # by a request, since the last step
        self._left_out: LeftOut | None = None  # within `storable`
        self._lost: list[Tracked] = []  # likewise

    @property
    def has_stepped(self) -> bool:
        return self._steps > 0

    @property
    def has_load(self) -> bool:
        return bool(self._loads)

    def begin(self) -> None:
        self._tracked.refresh()

    def before_step(self) -> None:
        """Learns the usual writes. One through `data` shows only in the values,
        which are compared after the steps 1, 2, 4 and so on."""
        if self._loads:
            return
        touched = self._tracked.touched()
        if not self._steps:  # the program may have initialized the parameters
            touched = [x for x in touched if not x.is_parameter]
        self.usual = {x for x, n in self._writes.items() if n > 1}
        self.usual.update(touched)
        if self._steps and self._is_thorough():
            self._learn(x for x in self._tracked if self._differs(x, {}))

    def note_uploaded(self, parameters: Iterable[Tensor]) -> None:
        """Takes the parameters whose new values a step sends to the servers."""
        if self._steps and not self._loads:
            self._learn(filter(None, map(self._tracked.find, parameters)))

    def after_step(self, counts: bool) -> None:
        """Makes all changes so far a part of training. The forward pass of a
        step that does not count stays outside it."""
        self._steps += counts
        kept = () if counts else self._usual_buffers() - self._loads
        self._tracked.follow(self.usual, self._is_thorough(), kept)
        self._forget()

    def note_state(self) -> None:
        """Takes the present values as trained ones, such as those of a peer."""
        self._tracked.drop_kept()
        self._tracked.accept(self._tracked, self._left_out is not None)
        self._forget()

    def note_saved(self, change: Change) -> None:
        """Follows a save of this change that the program has asked for."""
        self.note_state()
        self._saved = change

    def note_saved_buffers(self) -> None:
        buffers = [x for x in self._tracked if not x.is_parameter]
        self._tracked.accept(buffers, self._left_out is not None)

    def note_load(
        self, layer: nn.Module, state: Mapping[str, Any], assigns: bool
    ) -> list[Tensor]:
        """Precedes the load of a layer's own tensors, and returns them.

        Args:
            state: the loaded values, by their keys in the layer.
        """
        found = []
        for held, key in private.saved_tensors(layer):
            own = self._tracked.at(held, key) if key in state else None
            if own:
                self._note_load(own, held[key], state[key], assigns)
                self._loads.add(own)
                found.append(own.tensor)
        return found

    @contextlib.contextmanager
    def storable(self) -> Iterator[LeftOut]:
        """Lets a save within the block read the module's values, however they
        were assigned. Where it cannot, the save reads the trained values."""
        if self._left_out is not None:
            yield self._left_out
            return
        with contextlib.ExitStack() as undo:
            self._left_out = self._show(self._tracked.structure(), undo)
            undo.callback(setattr, self, "_left_out", None)
            yield self._left_out

    def describe(self) -> Changes:
        """Returns the changes that a save within `storable` would store."""
        bases = self.bases()
        foreign = self.all_bases().keys() - bases.keys()
        tracked = [x for x in self._tracked if x.tensor not in foreign]
        differing = [x for x in tracked if self._differs(x, bases)]
        unsure = [x for x in tracked if self._earlier(x, bases) is None]
        written = dict.fromkeys(differing + [*filter(_is_touched, unsure)])
        unusual = [x for x in written if not self._is_usual(x)]
        if self._is_on_servers:  # which lack even a usual write
            weights = [x for x in differing if x.tensor in bases]
            missing = weights
        else:
            weights = [x for x in written if x.is_parameter]
            missing = self._replaced(differing)
        kind = Change.USUAL if weights else Change.NONE
        if self._loads or unusual:
            kind = Change.LOAD if self._loads else Change.WRITE
        return Changes(
            max(kind, self._saved),
            bool(missing),
            tuple(x.name for x in dict.fromkeys(weights + unusual)),
            is_lost=any(self._earlier(x, bases) is None for x in missing),
        )

    def has_saved_load(self) -> bool:
        """Returns whether a saved load has replaced the last step."""
        return self._saved is Change.LOAD

    def values(self) -> dict[Tensor, Tensor]:
        """Returns the last step's values of the tensors that the program has
        changed, unless the loop makes all those changes after every step."""
        differing = [x for x in self._tracked if self._differs(x, {})]
        if not (self._steps and self._replaced(differing)):
            return {}
        return {x.current(): x.copy for x in differing if x.copy is not None}

    @contextlib.contextmanager
    def without_changes(self) -> Iterator[None]:
        """Lets the block work on `values`. If there are any, all tensors then
        return to the values that the program has given them."""
        earlier = self.values()
        change = self.describe().kind
        with contextlib.ExitStack() as undo:
            if earlier:  # the change keeps its rank among those of the peers
                undo.callback(setattr, self, "_saved", change)
            for own in self._tracked if earlier else ():
                if own.memory is not None:
                    tensor = own.current()
                    own.show(own.converted(earlier.get(tensor, tensor)), undo)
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

    def lost(self) -> list[Tensor]:
        """Returns the tensors of `LeftOut.lost`, within `storable`."""
        return [x.current() for x in self._lost]

    def _show(
        self, structure: Structure, undo: contextlib.ExitStack
    ) -> LeftOut:
        names = [*structure.changed, *structure.unfit]
        bases = self.all_bases()
        shown = []
        self._lost = []
        for own in self._tracked:
            tensor = structure.present.get(own)
            if (values := own.memory) is None:
                continue
            if structure.changed:
                values = self._trained(own, values, bases)
                if tensor is not None and not are_equal(tensor, values):
                    names.append(own.name)
            elif tensor is not None:
                is_read = tensor is own.current() and _is_in_place(own, tensor)
                if is_read and tensor.dtype == values.dtype:
                    continue
                values = own.converted(tensor)
            own.show(values, undo)
            shown.append(own.name)
        if self._model:  # no version shows that these values come and go
            undo.callback(self._model.values.forget_saved, shown)
        lost = tuple(x.name for x in self._lost)
        return LeftOut(tuple(dict.fromkeys([*names, *lost])), lost)

    def _trained(
        self, own: Tracked, memory: Tensor, bases: Mapping[Tensor, Tensor]
    ) -> Tensor:
        """Returns the values of the last step or load, or else `memory`."""
        is_loaded = own in self._loads
        earlier = own.loaded if is_loaded else self._earlier(own, bases)
        if earlier is not None:
            is_written = not are_equal(memory, earlier)
            return own.converted(earlier) if is_written else memory
        if own.is_parameter and not is_loaded and own.differs(memory, None):
            self._lost.append(own)
        return memory

    def _note_load(
        self, own: Tracked, tensor: Tensor, loaded: Any, assigns: bool
    ) -> None:
        memory = own.memory
        if memory is None or not has_values(loaded):
            return
        if _form(loaded) != _form(memory):
            return
        if self._steps and not self._is_on_servers and own not in self._loads:
            is_intact = own.copy is None and not own.differs(memory, None)
            if is_intact or self._is_usual(own):
                self._tracked.keep(own)
        is_in_place = not assigns and own.is_trained_memory(tensor)
        if not is_in_place:  # a cast module would round the loaded values
            own.memory = own.converted(loaded)
        # A load before the first step is no reason to copy a large model.
        if self._steps or own.copy is not None:
            own.loaded = loaded.detach().to(memory.dtype, copy=True)

    def _earlier(
        self, own: Tracked, bases: Mapping[Tensor, Tensor]
    ) -> Tensor | None:
        return bases.get(own.tensor, own.copy)

    def _differs(self, own: Tracked, bases: Mapping[Tensor, Tensor]) -> bool:
        tensor = own.current()
        earlier = self._earlier(own, bases)
        return has_values(tensor) and own.differs(tensor, earlier)

    def _replaced(self, differing: list[Tracked]) -> list[Tracked]:
        """Returns the tensors that the program has loaded, and the parameters
        that it has written unusually."""
        return [
            x
            for x in differing
            if x in self._loads or (x.is_parameter and x not in self.usual)
        ]

    def _is_usual(self, own: Tracked) -> bool:
        return own in self.usual or is_running_statistic(own.name)

    def _usual_buffers(self) -> set[Tracked]:
        buffers = (x for x in self._tracked if not x.is_parameter)
        return set(filter(self._is_usual, buffers))

    def _is_thorough(self) -> bool:
        return self._steps & (self._steps - 1) == 0

    def _learn(self, written: Iterable[Tracked]) -> None:
        found = list(written)
        self._writes.update(found)
        self.usual.update(found)

    def _forget(self) -> None:
        for own in self._loads:
            own.loaded = None
        self._loads = set()
        self._saved = Change.NONE


def _is_touched(own: Tracked) -> bool:
    return own.memory is not None and own.is_touched()


def _is_in_place(own: Tracked, tensor: Tensor) -> bool:
    """Returns whether the stored layer has the tensor under all its names."""
    places = own.places.values()
    return all(key in held and held[key] is tensor for held, key in places)


def _form(tensor: Tensor) -> object:
    return tensor.shape, sharded.is_sharded(tensor)
