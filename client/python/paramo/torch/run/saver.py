"""Makes the saves and the versions that a program asks for."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator

from paramo.errors import FailedPrecondition
from paramo.internal import Link
from paramo.torch.data.feed import Feed
from paramo.torch.messages import warn
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.publisher import Publishing, left_to_peer
from paramo.torch.model.statistics import overflowed
from paramo.torch.registry import registry
from paramo.torch.run import interrupts
from paramo.torch.run.ending import Purpose
from paramo.torch.run.label import Label
from paramo.torch.run.placement import SavePlacement
from paramo.torch.run.state import RunState
from paramo.versions import PublishRequest


class Saver:
    """Saves through the placement, which chooses the worker that writes."""

    def __init__(
        self,
        state: RunState,
        placement: SavePlacement,
        feed: Feed | None,
        label: Label | None,
    ) -> None:
        self._label = label
        self._state = state
        self.placement = placement
        self._feed = feed
        self._thread = threading.get_ident()

    def checkpoint(self) -> None:
        """Stores the changes to the parameters of all the model's optimizers,
        because the buffers belong to all of them."""
        is_open = self in registry(self._state.cluster).savers
        savers = self._savers() if is_open else []
        warnings = [x._store_changes(Purpose.CHECKPOINT) for x in savers]
        self._save(Purpose.CHECKPOINT)
        for warning in filter(None, warnings):
            warn(warning)

    def close(self) -> None:
        """Makes the last save of a run that the program has closed."""
        is_connected = not self._state.cluster.closed
        warning = self._store_changes(Purpose.CLOSE) if is_connected else None
        self.save_trained(Purpose.CLOSE)
        if warning:
            warn(warning)

    def save_trained(self, purpose: Purpose) -> None:
        """Saves, unless this process has only predicted."""
        state = self._state
        has_trained = state.pipeline.steps.count and not state.cluster.closed
        if state.model and (has_trained or state.policy.saves_together):
            self._save(purpose)

    def save_alone(self, purpose: Purpose = Purpose.AUTOMATIC) -> None:
        """Saves if that needs no peer, as with dense layers on the servers."""
        if not self._state.policy.saves_together and self._state.guard.allows():
            self.save_trained(purpose)

    @contextlib.contextmanager
    def around_snapshot(self) -> Iterator[None]:
        """Saves and pauses ahead of a snapshot that the training thread takes,
        because that thread cannot do so while it waits."""
        if threading.get_ident() != self._thread:
            yield
            return
        self.save_trained(Purpose.SNAPSHOT)
        with self._state.timing.saving(), self.placement.paused():
            yield

    def publish(
        self, model: BoundModel, request: PublishRequest, timeout: float
    ) -> Publishing:
        """Saves all optimizers of the model, and waits for the cut."""
        tensors = model.parts.tensors
        with self._state.timing.saving():
            had_overflowed = overflowed(tensors, tensors)
            publishing = self._publish(model, request, timeout)
        if had_overflowed and not overflowed(tensors, tensors):
            warn(
                f"the running statistics of {model.name} held a NaN or an "
                "infinity, so the module and its new version have the last "
                "finite ones"
            )
        return publishing

    def _publish(
        self, model: BoundModel, request: PublishRequest, timeout: float
    ) -> Publishing:
        Link(model.cluster).settle()
        if self._state.records_origin:
            self._state.pipeline.tables.role.list_start()
        savers = self._savers()
        is_refused = any(x._store_changes(Purpose.PUBLISH) for x in savers)
        if is_refused or not all(x._prepare(Purpose.PUBLISH) for x in savers):
            raise FailedPrecondition(
                "this worker's parameters are not the cluster's: they were "
                "changed after the last step, or the model was replaced",
                action=f"publish model {model.name}",
                hint="call publish() directly after step()",
            )
        with self.placement.saving(Purpose.PUBLISH) as is_chosen:
            if not is_chosen:
                return left_to_peer()
            for saver in savers:
                saver.placement.save()
                if saver._label:
                    saver._label.await_version(saver._state.progress.steps)
            with self.placement.paused():
                return model.publisher.start(request, timeout)

    def _savers(self) -> list[Saver]:
        """Returns those of all the model's optimizers."""
        model = self._state.model
        others = registry(self._state.cluster).savers if model else ()
        return [x for x in others if x._state.model is model] or [self]

    def _store_changes(self, purpose: Purpose) -> str | None:
        with self._state.timing.saving():
            self._await_writer()
            return self.placement.store_changes(purpose)

    def _save(self, purpose: Purpose) -> None:
        with self._state.timing.saving():
            if self._prepare(purpose) and self._state.model:
                with self.placement.saving(purpose) as is_chosen:
                    if is_chosen:
                        with interrupts.protected():
                            self.placement.save()

    def _await_writer(self) -> None:
        if model := self._state.model:
            with interrupts.protected():
                model.writer.finish()

    def _prepare(self, purpose: Purpose) -> bool:
        self._await_writer()
        if self._state.periodic.every or purpose is not Purpose.CLOSE:
            if error := self._state.guard.error():
                raise error
        if (can_save := self.placement.can_save(purpose)) and self._feed:
            self._feed.record()
        return can_save
