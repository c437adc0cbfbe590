"""Records which run trains a model, from its admission to its end."""

from __future__ import annotations

from collections.abc import Callable

from paramo.errors import Aborted, Cancelled, FailedPrecondition, ParamoError
from paramo.internal import Link
from paramo.torch import foreign
from paramo.torch.messages import say
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.checks import check_shareable
from paramo.torch.model.store import Phase
from paramo.torch.run import launch, notice
from paramo.torch.run.attempts import Attempt, note_close
from paramo.torch.run.batches import Batches
from paramo.torch.run.facts import Kind, Occasion
from paramo.torch.run.heartbeat import RunHeartbeat
from paramo.torch.run.label import FIRST, Label
from paramo.torch.run.plan import Source, StartPlan
from paramo.torch.run.script import Script
from paramo.torch.run.start_table import Action
from paramo.torch.run.state import RunState
from paramo.torch.team import ProcessTeam, Team, team_of

_WRITING = Action.START, Action.RESET
_CONTINUING = Occasion.RESTART, Occasion.RELAUNCH, Occasion.CONTINUED
_LOADED = {Source.EARLY, Source.PARTLY}
_IS_RESTART = "is_restart"  # a field of the run's record
_ATTACH = "close() can finish such a run, so evaluate with paramo.torch.attach"


class RunRecorder:
    """Records a run in its model. Of several optimizers, the first does so.

    Attributes:
        label: None for a run without one.
        left_unfinished: the error with which an idle process leaves its job.
    """

    def __init__(self, state: RunState, model: BoundModel) -> None:
        self._state = state
        self._store = model.store
        self._is_first = not model.is_in_use
        self._heartbeat = RunHeartbeat(model.store, state.label)
        self._attempt: Attempt | None = None  # of the first optimizer
        self._first_beat = 0
        self.script = Script(state)
        self.label = None
        if state.label:
            own = FIRST if self._is_first else state.name
            facts = state.decision.plan.facts
            self.label = Label(facts, model.store, own, self._heartbeat)
        self._first_step = 0
        self._is_recorded = False
        self._is_announced = self._is_marked = self._has_stepped = False
        self._plan: StartPlan | None = None  # on the workers that have loaded
        self._resumed_options: dict[str, str] = {}
        self.left_unfinished: Cancelled | None = None
        self._publisher = model.publisher
        self._losses = model.losses
        self._losses.label = state.label

    @property
    def steps(self) -> int:
        """Returns the run's steps, or without a label those since the start."""
        return self._state.progress.steps - self._first_step

    def admit(self) -> None:
        """Checks and prepares the start, before the worker joins its peers."""
        if not self._is_first:
            return
        decision = self._state.decision
        existing = decision.plan.facts.existing
        attempt = self._attempt = Attempt(self._state, self._store)
        if self.label:
            self._check_lone_worker()
            self.label.admit()
        self._first_beat = self._heartbeat.version()
        if self.label:
            return
        if attempt.has_failed:
            decision.learn(is_rerun=True)
        if self._state.policy.has_tables:
            attempt.end_last_job(existing)

    def after_join(self) -> None:
        """Checks the label again. If the peers have just finished the run, this
        worker would wait for them in a new job. A group checks that itself."""
        if self.label and self._is_first:
            if not self._state.policy.saves_together:
                self.label.check_open()

    def occasion(self, team: Team) -> Occasion:
        if self.label:
            return Occasion.NEW if self.label.is_new() else Occasion.RESTART
        if not self._attempt:  # the model's first optimizer has found out
            for run in self._state.model_runs():
                return Occasion(run.state.decision.plan.facts.occasion)
            return Occasion.UNKNOWN
        resets = self._state.decision.plan.facts.existing == "reset"
        return self._attempt.occasion(team, resets)

    def has_peers(self) -> bool:
        """Returns whether another optimizer trains the model, or another worker
        of this worker's job or group has done so since this start began."""
        if not self._attempt:
            return True
        if self.label or self._state.decision.plan.facts.kind is Kind.EXTERNAL:
            return False
        if not self._state.policy.saves_together:
            return self._attempt.has_peers_in_job()
        self._store.records.forget()
        has_beaten = self._heartbeat.version() != self._first_beat
        return has_beaten and not self._attempt.has_failed

    def note_refusal(self) -> None:
        if self._attempt:
            self._attempt.note_refusal()

    def before_load(self, plan: StartPlan, team: Team) -> None:
        # In a group, any one member leads the start.
        leads = self._state.policy.saves_together and not team.is_exclusive
        speaks = self._is_first and (leads or team.is_leader)
        self._state.decision.speaks = speaks
        if isinstance(team, ProcessTeam) and not team.is_leader:
            return  # its leader may still have the previous run open
        if plan.action is Action.RESET:
            self._check_unused()
            self._first_beat = self._heartbeat.version()

    def after_load(self, plan: StartPlan) -> None:
        self._plan = plan
        if plan.keeps and not plan.renews and self._is_first:
            self._resumed_options = self._store.run().get("script", {})
        if plan.keeps and self._is_first:
            continues = plan.facts.occasion in _CONTINUING
            self._losses.resume(run := self._store.run(), continues)
            if model := self._state.model:
                model.later_runs.note_start(run)
            is_untold = self._state.policy.saves_together and not self.label
            if is_untold and continues != run.get(_IS_RESTART, False):
                self._store.write(run={_IS_RESTART: continues})
            if _LOADED.intersection(plan.weights):
                self._losses.note_load()

    def record(self) -> None:
        """Names this run in the model's records, once. The leader calls it."""
        if self._attempt and not self._is_recorded:
            run = {"label": self._state.label, "launch": self._attempt.mark}
            self._is_marked = bool(run["launch"])
            self._is_recorded = True
            run["script"] = self.script.effective
            plan = self._state.decision.plan
            if plan.action is Action.START and plan.facts.existing == "resume":
                run["anew"] = self._store.name  # see publish_checks.h
            # `_announce` claims the model for a lone worker.
            alive = {} if self._is_lone() else self._heartbeat.record()
            self._store.write(alive, run=run)

    def after_start(self, team: Team) -> None:
        plan = self._state.decision.plan
        keeps_options = plan.facts.kind in (Kind.SERVERS, Kind.EXTERNAL)
        takes_rate = keeps_options and plan.rate is Source.CLUSTER
        self.script.compare(self._resumed_options, takes_rate)
        self._first_step = self._state.progress.steps
        if self.label:
            self.label.load()
            self._first_step = self.label.first_step
            timing, begins_run = self._state.timing, not self.label.has_stepped
            timing.name = timing.name._replace(
                begins_run=begins_run, id=self.label.run_id
            )
        has_written = self._plan and self._plan.action in _WRITING
        if self.label or has_written or self._state.policy.saves_together:
            self._announce(team)

    def move_start(self, first_step: int, is_leader: bool) -> None:
        """Call this after a checkpoint has given the model another step."""
        self._first_step = first_step
        if self.label and is_leader:
            self.label.begin(first_step)

    def before_step(self, team: Callable[[], Team]) -> None:
        """Records the run before its first step, and not earlier, so that a
        process that only predicts writes nothing."""
        if not self._has_stepped:
            if model := self._state.model:  # it may have been wrapped since
                foreign.check_model(model.module, model.dense)
            if self._is_restart() and not team().has_joined_late:
                self.script.check_restart()  # a joiner's peers set its rate
            if self._state.model and team().size > 1:
                check_shareable(self._state.model.module)
            with self._store.records.reusing():
                self._announce(team())
                if self._state.decision.plan.keeps:
                    self._store.note_failure(None)
                self._mark_step(is_leader=not team().own_rank)
                if self._attempt:
                    self._attempt.note_step()
                self._has_stepped = True
            if self._first_step and not self.label:
                self.script.check_schedule()

    def note_abandoned(self, has_looped: bool) -> None:
        if self.label and self.steps:
            say(
                f"run {self.label.text!r} stays unfinished until the "
                "program calls optimizer.close()"
            )
        self._check_progress(has_looped)

    def before_finish(self, batches: Batches) -> None:
        """Decides whether `close` ends the run, before the last save."""
        state = self._state
        facts = self._state.decision.plan.facts
        assert state.model is not None
        if batches.has_looped:
            state.epochs.begin(state.progress.epoch)
        if self.label:
            is_restart = self.steps > 0 or facts.occasion is Occasion.RESTART
        else:
            is_unfinished = facts.survey.phase is Phase.UNFINISHED
            is_restart = is_unfinished and state.progress.steps > 0
        has_trained = self._has_stepped or batches.has_looped
        if has_trained or not is_restart or self._has_found_end(batches):
            state.model.may_finish = True

    def finish(self, has_looped: bool) -> None:
        """Finishes the run, after the last save of a worker that has closed.

        Raises:
            Aborted: the version of a labelled run's last step is missing.
        """
        ends = bool(self._state.model and self._state.model.may_finish)
        is_mixed = self._state.decision.plan.facts.is_mixed
        note_close(self._store)
        if ends and not self._state.cluster.closed:
            self._store.note_failure(None)  # of a peer, which it has outlasted
        if not ends:
            text = "this process took no step, so it does not finish the run"
            self.left_unfinished = Cancelled(text)
            say(text)
        if self.label:
            self._check_last_version(self.label)
            waits = not self._state.policy.saves_together
            self.label.finish(self._state.progress.steps, waits, ends, is_mixed)
        elif self._attempt and self._is_marked and ends:
            ended = launch.finished(self._attempt.mark)
            mark = ended if self._state.policy.saves_together else None
            self._store.write(run={"launch": mark, "ended_launch": ended})
        restarts = self._state.decision.plan.restarts
        if restarts and ends and (self.steps or is_mixed):
            self._state.decision.close()  # it has completed an earlier attempt
        else:
            self._check_progress(has_looped)

    def leave(self, has_ended: bool) -> None:
        self._state.decision.close()
        self._heartbeat.stop(has_ended and not self._state.cluster.closed)

    def note_end(self, is_abrupt: bool, is_alone: bool) -> None:
        """Follows `leave`, because the program may go on using the module.

        Args:
            is_abrupt: the cluster may not answer.
        """
        model = self._state.model
        if not (model and model.parts.tables) or self._state.cluster.closed:
            return
        if not is_abrupt:
            model.later_runs.note_end(is_outdated=self._is_outdated())
        elif is_alone:
            model.later_runs.note_abrupt_end()

    def _is_outdated(self) -> bool:
        """Whether another run has trained the model while this one was open."""
        tables = self._state.pipeline.tables
        if tables.before_prediction and self._is_lone():
            try:
                for rows in tables.names:
                    tables.before_prediction(rows)
            except ParamoError as error:
                return isinstance(error, FailedPrecondition)
        return False

    def _is_restart(self) -> bool:
        """Call it before the first step. In a group, only the leader of the
        start knows the occasion, and has recorded it."""
        if self.label:
            return self.steps > 0
        if not self._first_step:
            return False
        if self._state.policy.saves_together and not self._plan:
            return bool(self._store.run().get(_IS_RESTART))
        return self._state.decision.plan.facts.occasion in _CONTINUING

    def _is_lone(self) -> bool:
        """Whether the worker trains on the servers without a job or a peer."""
        cluster = self._state.cluster
        is_on_servers = self._state.decision.plan.facts.kind is Kind.SERVERS
        is_alone = not Link(cluster).member and team_of(cluster).size == 1
        return is_on_servers and is_alone

    def _check_lone_worker(self) -> None:
        if self._state.decision.plan.facts.kind is Kind.SERVERS:
            self._heartbeat.check_lone_worker()

    def _check_unused(self) -> None:
        """Refuses to start a model anew that another process trains, as the
        parallel trials of a sweep would. A hybrid's job admits no other run."""
        is_hybrid = self._state.decision.plan.facts.kind is Kind.HYBRID
        if self._is_first and not (self.label or is_hybrid):
            self._store.records.forget()
            self._heartbeat.check_unused()

    def _has_found_end(self, batches: Batches) -> bool:
        """Whether a script that has trained nothing may have skipped its loop,
        because the last start failed after the run's last step."""
        script = self.script
        progress = self._state.progress
        if self._state.cluster.closed:
            return True
        ledger = batches.pace.keeper.read()
        if progress.batch or (ledger.kind == "dataset" and ledger.cursor):
            return False
        if script.reads_epoch and progress.epoch:
            return True
        if self.label:  # an evaluation may print the steps too
            return script.reads_steps and script.publishes
        return script.reads_steps and not (ledger.data or progress.epoch)

    def _check_last_version(self, label: Label) -> None:
        is_last = label.published_step == self._state.progress.steps
        if is_last and (failure := self._publisher.failure()):
            raise Aborted(
                f"run {label.text!r} stays unfinished, because its last "
                "version was not published",
                action=f"finish run {label.text}",
                hint="fix the cause above, and start the run again",
            ) from failure

    def _mark_step(self, is_leader: bool) -> None:
        plan = self._state.decision.plan
        model = self._state.model
        is_hybrid = plan.facts.kind is Kind.HYBRID
        resumes = self._is_first and (plan.keeps or self._state.progress.steps)
        with self._store.combining():
            if model and model.parts.tables and resumes and is_leader:
                model.later_runs.mark()
            if self.label:
                self.label.note_step(is_leader)
            if is_hybrid and is_leader:
                self._store.write(run={"left_at": None})

    def _check_progress(self, has_looped: bool) -> None:
        """Says why, if the run ends without a step."""
        if self._has_stepped:
            return
        decision = self._state.decision
        epoch = self._state.progress.epoch
        decision.close()
        cause = ""
        wants_data = has_looped or self.script.reads_epoch
        if decision.speaks and epoch and wants_data:
            cause = notice.explain_idle(decision.plan, epoch)
        if not (self.steps or has_looped):
            self.script.note_idle(self._state.label, cause)
        elif cause:
            say(f"this worker had nothing to train. {cause}. {_ATTACH}")

    def _announce(self, team: Team) -> None:
        if self._is_announced or not self._is_first:
            return
        has_job = Link(self._state.cluster).member is not None
        is_root = self._state.policy.saves_together or team.is_leader
        keeps = self._plan is None or self._plan.keeps
        if not (keeps or has_job or team.size > 1):
            self._check_unused()
        if self._is_lone():
            # Another trial may have trained the tensors of this run's reset.
            has_reset = self._plan and self._plan.action is Action.RESET
            since = self._first_beat if keeps or has_reset else None
            self._heartbeat.claim_alone(since)
        elif keeps and not self.label:
            self._check_lone_worker()
        self._is_announced = True
        if self._plan and is_root:
            self.record()
        if not has_job:
            if self._state.policy.saves_together:  # its ranks change
                self._heartbeat.start(lambda: 0 if team.rank else team.size)
            elif is_root:
                size = team.size
                self._heartbeat.start(lambda: size)
