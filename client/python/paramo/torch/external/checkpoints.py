"""Saves and loads the optimizer's part of the program's own checkpoints."""

from __future__ import annotations

import base64
import weakref
from collections.abc import Iterator, Mapping
from typing import Any

from torch import Tensor

from paramo.torch import callers
from paramo.torch.data.ledger import Ledger
from paramo.torch.data.position import PLACEMENT, without_position
from paramo.torch.external.placement import External
from paramo.torch.external.schedule import OwnSchedule
from paramo.torch.messages import warn
from paramo.torch.model import extras, sharded_state
from paramo.torch.model.values import decode, encode
from paramo.torch.run import given_state
from paramo.torch.run.facts import LateState
from paramo.torch.run.loads import SavedState, load_state
from paramo.torch.run.plan import Source, StatePlan
from paramo.torch.run.run import Run
from paramo.torch.step import optimizer_state
from paramo.torch.table.checkpoints import moments, planners, templates
from paramo.torch.table.checkpoints.moments import MOMENTS
from paramo.torch.table.checkpoints.saved_table import SavedTable
from paramo.torch.table.rows import Rows, by_handle

# A stored checkpoint may have only this key, if the model's state has the
# moments.
_ELSEWHERE = "in_snapshot"


class Checkpoints:
    """Saves without a peer, unless a distributed checkpoint has sharded tensors
    in `state=`. All ranks load, between two loops over batches.

    Attributes:
        tables_ahead: the tables' steps since the last loaded checkpoint.
    """

    def __init__(self, run: Run[External]) -> None:
        self._run = run
        self._state = run.state
        self._place = run.placement
        self.tables_ahead = 0
        # The moments that were last given to `torch.distributed.checkpoint`.
        self._templates = weakref.WeakValueDictionary[Rows, Tensor]()
        # With `flatten_optimizer_state_dict`, PyTorch loads only present keys.
        plain = run.state.optimizer
        plain.param_groups[0][PLACEMENT] = None
        run.cleanup.callback(lambda: plain.param_groups[0].pop(PLACEMENT, None))

    def save(self) -> dict[str, Any]:
        state = self._state
        state.pipeline.tables.bind()
        self._place.settle()
        planners.wrap()
        saved = state.optimizer.state_dict()
        is_template = callers.in_distributed_checkpoint()
        for group in saved["param_groups"] if is_template else ():
            for key in group["params"]:  # PyTorch wants all states or none
                saved["state"].setdefault(key, {})
        for index, rows in _tables_of(state.optimizer, saved).items():
            saved["state"][index] = {MOMENTS: (packed := self._pack(rows))}
            if is_template:
                self._templates[rows] = packed
                rows.checks.saved_rows.note_moments()
            else:  # `distribute` refuses a plain optimizer with this state
                saved["state"][index] |= (step := moments.with_step())
                templates.mark_optional(step.values())
        objects = {k: x.state_dict() for k, x in state.extras.items()}
        own = {
            **(state.pipeline.tables.role.origin() or {}),
            "epoch": state.progress.epoch,
            "epoch_start": state.epochs.start,
            "ledger": self._run.batches.feed.current().encode(),
            "extras": sharded_state.gather(objects) if is_template else objects,
        }
        text = base64.b64encode(encode(own)).decode()
        saved["param_groups"][0][PLACEMENT] = text
        given_state.to_one_device(saved)
        self._run.share_moments(saved)
        return saved

    def load(self, saved: dict[str, Any]) -> None:
        """Also takes the state of a plain optimizer, which has no position."""
        groups = self._state.optimizer.param_groups
        given_state.complete(saved, groups, lambda x: id(x) in by_handle)
        given = _ExternalState(self._run, self._templates, saved)
        self._place.match.check_state(
            bool(given.own and "is_mixed" in given.own)
        )
        load_state(self._state.decision, given)
        self._run.share_moments(saved)
        if given.own:
            self.tables_ahead = self._state.progress.steps - given.own["steps"]

    def _pack(self, rows: Rows) -> Tensor:
        snapshots = self._place.snapshots
        if rows in snapshots.stores and rows.source().slots:
            return moments.pack(moments.reference_to(snapshots.moments(rows)))
        return moments.pack(moments.save(rows))


class _ExternalState(SavedState):
    """Reads the result of `Checkpoints.save`.

    Attributes:
        own: the origin, the position and the extras. The state of a plain
            optimizer has None.
    """

    def __init__(
        self,
        run: Run[External],
        templates: Mapping[Rows, Tensor],
        saved: dict[str, Any],
    ) -> None:
        self._run = run
        self._state = run.state
        self._place = run.placement
        self._templates = templates
        self._saved = {**saved, "state": optimizer_state.states_by_key(saved)}
        text = saved["param_groups"][0].get(PLACEMENT)
        self.own: Any = None
        if isinstance(text, str):
            self.own = decode(base64.b64decode(text))

    def survey(self) -> LateState:
        own = self.own
        is_in_loop = self._run.batches.pace.is_in_loop
        facts = LateState(self._state.progress.steps, is_in_loop=is_in_loop)
        if own is None:
            return facts
        ledger = Ledger.decode(own["ledger"])
        return facts._replace(
            steps=own["steps"],
            epoch=max(own["epoch"], ledger.epoch),
            data=ledger.kind,
            checkpoint=self._place.role.look_up(own),
        )

    def load_moments(self, plan: StatePlan) -> None:
        state = self._state
        saved = self._saved
        own = self.own
        schedule = None
        state.pipeline.tables.bind()
        present = self._place.snapshots.before_load()
        tables = _tables_of(state.optimizer, saved)
        dense = dict(saved["state"])
        found = {rows: dense.pop(key, {}) for key, rows in tables.items()}
        found = found if plan.table_moments else {}
        for rows, unpacked in self._unpack(found, present):
            moments.check(rows, unpacked)
        self._load_dense(without_position(saved), dense, plan.options)
        for rows, unpacked in self._unpack(found, present):
            moments.load(rows, unpacked)
        if own:
            self._load_extras(own["extras"], plan.options)
        if not plan.options:
            schedule = OwnSchedule(
                state.optimizer, saved["param_groups"], state.extras
            )
        self._place.note_checkpoint(schedule)

    def load_position(self, source: Source) -> None:
        """Continues the position, or starts this run at another run's step."""
        own = self.own
        recorder = self._run.recorder
        team = self._place.team
        assert recorder is not None
        ledger = Ledger.decode(own["ledger"])
        epoch = max(own["epoch"], ledger.epoch)
        taken = own["run_steps"] if self._state.label else 0
        if source is not Source.CHECKPOINT:
            ledger = ledger.renewed()
            epoch = 0
            taken = 0
        if taken and recorder.label and team.is_leader:
            recorder.label.note_step(is_leader=True)
        if source is Source.CHECKPOINT and self._state.decision.is_open:
            self._state.epochs.start = own.get("epoch_start")
            self._state.epochs.catch_up(epoch, taken)
        self._place.move_to(own["steps"], epoch, ledger)
        recorder.move_start(own["steps"] - taken, team.is_leader)
        team.ranks.barrier()

    def _load_dense(self, saved: Any, states: Any, takes_options: bool) -> None:
        optimizer = self._state.optimizer
        check = optimizer_state.check_dense
        groups = optimizer.param_groups
        saved["state"] = {key: x for key, x in states.items() if x}
        if not takes_options:
            saved = extras.with_own_options(optimizer.state_dict(), saved)
        with optimizer.register_load_state_dict_pre_hook(check):
            optimizer.load_state_dict(saved)
        # TorchRec's containers share the groups with their members.
        for group, loaded in zip(groups, optimizer.param_groups, strict=True):
            group.update(loaded)
        optimizer.param_groups = groups

    def _unpack(self, states: Any, present: set[str]) -> Iterator[Any]:
        """Skips the snapshots in `present`, which the tables already equal."""
        for rows, saved in states.items():
            rows.checks.moments_loaded()
            own = {key: x for key, x in saved.items() if key != MOMENTS}
            if saved.keys() - {"step"} == {MOMENTS}:
                if saved[MOMENTS] is self._templates.get(rows):
                    warn(
                        f"no checkpoint has replaced the moments of {rows.name}"
                        ". Load a plain model's checkpoint before distribute"
                    )
                own = moments.unpack(saved[MOMENTS])
            snapshot = SavedTable.decode(own.get("snapshot", ()))
            if not (_ELSEWHERE in own or (snapshot and snapshot[0] in present)):
                yield rows, own

    def _load_extras(self, saved: dict[str, Any], is_same_run: bool) -> None:
        for name, extra in self._state.extras.items():
            if name not in saved:
                warn(f"the checkpoint has no {name}=, which starts anew")
            elif is_same_run:
                sharded_state.load(extra, saved[name])
            elif not extras.is_scheduler(extra, name):
                state = extras.with_own_options(extra.state_dict(), saved[name])
                sharded_state.load(extra, state)


def _tables_of(optimizer: Any, saved: dict[str, Any]) -> dict[Any, Rows]:
    """Returns the tables by their keys in a state of the optimizer."""
    keys = optimizer_state.saved_keys(saved, optimizer.param_groups)
    return {keys[p]: rows for p in keys if (rows := by_handle.get(id(p)))}
