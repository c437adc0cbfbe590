"""The dense parameters of a `DistributedOptimizer`."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Any

import torch
from torch import Tensor

from paramo.internal import Link
from paramo.rules import Rule
from paramo.torch.messages import invalid
from paramo.torch.model.store import ModelStore, unconverted_tables
from paramo.torch.names import positional, table_name
from paramo.torch.run.state import RunState
from paramo.torch.servers.dense_pull import DensePull, DensePulls
from paramo.torch.servers.dense_push import DensePush
from paramo.torch.servers.naming import Naming, any_trained
from paramo.torch.servers.parameter import (
    RemoteParameter,
    find_modified,
    open_parameters,
    read_moments,
)
from paramo.torch.table.marks import (
    LOAD_SEED,
    MOMENTS_SEED,
    Load,
    Marks,
    WriteCheck,
)
from paramo.torch.table.rules import translate
from paramo.torch.table.rules.translate import Group
from paramo.torch.team import team_of
from paramo.torch.tensor import transfer
from paramo.torch.tensor.samples import GradientWatch

Changed = list[tuple[RemoteParameter, Any]]  # with the moments to upload


class DenseSet:
    """Opens each parameter's tensor, and uploads what the program changes.

    Attributes:
        remotes: of the parameters that are or were trainable.
        usual: the parameters that the loop writes between its steps.
        uploaded: the modified ones of the last upload.
        push: is current after `open`.
        after_upload: each is called once, after the next upload.
    """

    def __init__(self, state: RunState, options: dict[str, Any]) -> None:
        self._cluster = state.cluster
        self._name = state.name
        self._optimizer = state.optimizer
        self._options = options
        self.durability: str | None = options.get("durability")
        self._steps = state.pipeline.steps
        self.model = state.model
        self.naming = Naming(state.name, state.model)
        self.remotes: dict[Tensor, RemoteParameter] = {}
        self._by_id: dict[int, RemoteParameter] = {}  # faster than `remotes`
        self._tables = state.pipeline.tables
        self._listing: object = None  # of `_closed` and `push`
        self._closed: list[tuple[str, Tensor, Group]] = []
        self.push = DensePush(state.optimizer, self._by_id)
        link = self._link = Link(state.cluster)
        self.gradients = GradientWatch(lambda: link.shared)
        self._pulls = DensePulls()
        self.write_check = WriteCheck(state.cluster)
        self.was_loaded = False  # the model, since the last upload
        self.usual: set[RemoteParameter] = set()
        self.uploaded: set[RemoteParameter] = set()
        self._owes_empty_step = False
        self.after_upload: list[Callable[[], None]] = []

    def listed(self) -> Iterator[tuple[str, Tensor, Group]]:
        """Yields the parameters with their names in the cluster."""
        return self.naming.list(self._optimizer.param_groups)

    def parameters(self) -> list[Tensor]:
        return [parameter for _, parameter, _ in self.listed()]

    def compressed(self) -> dict[int, RemoteParameter]:
        return {
            index: self.remotes[parameter]
            for index, parameter in enumerate(self.parameters())
            if parameter in self.remotes and "compress" in self._options
        }

    def rules(self) -> dict[Tensor, Rule]:
        return {
            parameter: translate.rule_of(self._optimizer, group)
            for _, parameter, group in self.listed()
        }

    def stored_names(self) -> set[str]:
        """Lists the tensors that the cluster has of this optimizer."""
        present = {table["name"] for table in self._cluster.tables()}
        names = {name for name, _, _ in self.listed()} & present
        if self.naming.is_first:
            names |= positional(present, self._name)
        return names

    def is_recorded(self) -> bool:
        """Whether the manifest has a tensor for each trainable parameter."""
        entries = self.model.entries.values() if self.model else ()
        known = {x.table for x in entries if not x.unused}
        own = {name for name, p, _ in self.listed() if p.requires_grad}
        return bool(own) and own <= known

    def was_trained(self) -> bool:
        """Whether a stored tensor has changed since its creation."""
        return any_trained(self._cluster, self.stored_names())

    def was_updated(self) -> bool:
        """Whether an open tensor has changed since its creation."""
        tensors = [remote.tensor for remote in self.remotes.values()]
        return any_trained(self._cluster, tensors)

    def updates(self) -> int | None:
        """Returns the most updates that an open tensor has had since its
        creation, or None without such a tensor."""
        states = self._link.read_states(x.tensor for x in self.remotes.values())
        return max((int(x["count"].max()) - 1 for x in states), default=None)

    def moments(self) -> dict[Tensor, dict[str, Tensor]]:
        """Returns the cluster's optimizer state of the open parameters."""
        return read_moments(self._cluster, list(self.remotes.values()))

    def drop(self, everything: bool) -> None:
        """Leaves the tensors of the model's other optimizers, by default."""
        if self._options:  # invalid ones must raise before anything is lost
            probe = {"probe": torch.zeros(1, device="cpu")}
            name = table_name(self._name)
            self._link.create_tensors([(name, probe, None)], **self._options)
            self._cluster.drop(f"{name}.probe")
        self._link.settle()
        self._link.drop_tables(self.stored_names())
        if self.model is None:
            store = ModelStore(self._cluster, self._name)
            self._link.drop_tables(
                [*unconverted_tables(self._name), store.table]
            )
            return
        held = set(map(self.naming.key, self.parameters()))
        own = [
            key
            for key, entry in self.model.entries.items()
            if key in held
            or everything
            or (
                self.naming.is_first
                and entry.placement == "servers"
                and not entry.optimizer
            )
        ]
        self.model.reset(own, with_state=self.naming.is_first)

    def load_values(self) -> None:
        """Resumes the parts of the model that no pull of this set updates."""
        if (model := self.model) is None:
            return
        present = self.stored_names()
        pulled = {
            parameter
            for name, parameter, _ in self.listed()
            if parameter.requires_grad and name in present
        }
        pulled |= model.trained
        held = set(self.parameters())
        names = [
            name
            for name, tensor in model.parts.dense()
            if tensor not in pulled and (tensor in held or not model.is_in_use)
        ]
        model.values.load(model.parts, model.entries, names)
        if not model.is_in_use:
            model.values.load_extra(model.parts)

    def open(self, frozen: Collection[str] = ()) -> list[RemoteParameter]:
        """Opens and returns the parameters that have become trainable.

        Args:
            frozen: tensors to open in any case.
        """
        listing = self._tables.listing()
        if frozen or listing is not self._listing:
            self._list_closed()
            self._listing = listing
        if not any(_is_wanted(*x[:2], frozen) for x in self._closed):
            return []
        self._list_closed()  # the manifest may have other names by now
        if not (new := [x for x in self._closed if _is_wanted(*x[:2], frozen)]):
            return []
        if self.model:
            self.model.store.write()  # raises if the name has moved
        marks = Marks(self._cluster)
        rates = {
            name: table["rule_params"].get("lr")
            for name, table in marks.tables.items()
        }
        taken = {x.name for x in self.remotes.values()}
        named = []
        for name, parameter, group in new:
            if isinstance(
                translate.member(self._optimizer, group), torch.optim.SparseAdam
            ):
                raise invalid(
                    "SparseAdam holds a local parameter",
                    "use Adam, or paramo.torch.distribute",
                )
            if name in taken:
                raise invalid(
                    "a parameter took the position of another one",
                    "add parameters with add_param_group",
                )
            rule = translate.rule_of(self._optimizer, group)
            if rule.name in translate.ROW_SLOTS:
                kind = type(translate.member(self._optimizer, group))
                raise invalid(
                    f"{kind.__name__} holds a dense parameter",
                    "give it only embeddings that are tables",
                )
            if rates.get(name):
                rule = translate.with_lr(rule, rates[name])
            if parameter.dtype != torch.float32:
                raise invalid(
                    f"parameter {self.naming.key(parameter) or name} has type "
                    f"{parameter.dtype}",
                    "keep parameters in float32 and use torch.autocast",
                )
            taken.add(name)
            named.append((name, parameter, rule))
        marks.clear(name for name, _, _ in named)
        opened = open_parameters(self._cluster, named, self._options)
        for remote in opened:
            self.write_check.note(marks, remote.name)
            self.remotes[remote.parameter] = remote
            self._by_id[id(remote.parameter)] = remote
            self.gradients.add(remote.parameter)
            if self.model:
                self.model.trained.add(remote.parameter)
        self._list_closed()
        return opened

    def _list_closed(self) -> None:
        self._closed = [x for x in self.listed() if id(x[1]) not in self._by_id]
        self.push = DensePush(self._optimizer, self._by_id)

    def create(self) -> None:
        self.open()
        self.record_names()

    def check_defined(self) -> None:
        """Raises if a parameter still lacks finite first values."""
        for parameter, remote in self.remotes.items():
            if remote.is_undefined():
                raise invalid(
                    f"parameter {self.naming.key(parameter) or remote.name} "
                    "had a NaN or an infinity when the run started",
                    "load or initialize it before the first step",
                )

    def record_names(self) -> None:
        self.naming.record({p: x.name for p, x in self.remotes.items()})

    def plan_pull(self) -> DensePull:
        """Returns the memory for a pull of all parameters."""
        return self._pulls.new(list(self.remotes.values()))

    def pull(
        self, remotes: Iterable[RemoteParameter] | None = None
    ) -> DensePull:
        """Returns the cluster's values; the parameters are unchanged."""
        pull = self._pulls.new(
            list(self.remotes.values() if remotes is None else remotes)
        )
        if pull.parts:
            self._link.pull(pull.parts)
        return pull

    def refresh(self) -> None:
        self.pull().accept()

    def bases(self) -> dict[Tensor, Tensor]:
        return {parameter: x.base for parameter, x in self.remotes.items()}

    def modified(self) -> set[RemoteParameter]:
        return find_modified(self.remotes.values())

    def moved(self, ignores_own: bool = False) -> bool:
        """Whether the smallest tensor has changed since the last step.

        Args:
            ignores_own: a peer may have uploaded the values of this worker.
        """
        smallest = sorted(self.remotes, key=Tensor.numel)[:1]
        return any(
            remote.differs_from_base(values)
            and not (ignores_own and remote.local().cpu().equal(values))
            for remote, values in self.pull(
                map(self.remotes.__getitem__, smallest)
            )
        )

    def upload_usual(self) -> None:
        """Uploads a usual write before this worker sits out a round under BSP.
        At its next step, that write would undo the steps of its peers."""
        modified = self.modified() if self.usual else set()
        if modified and modified <= self.usual and not self.was_loaded:
            _assign_changed([(remote, None) for remote in modified])
            self.uploaded = modified

    def follow_peers(self, have_stepped: bool) -> None:
        """Follows a round that this worker has sat out. After a step, the peers
        take an empty one for their usual write, and this worker must too."""
        is_usual = bool(self.uploaded) and self.uploaded <= self.usual
        self._owes_empty_step = have_stepped and is_usual

    def discard_usual(self) -> None:
        """Lets the next pull replace a usual write, which is outdated."""
        for remote in self.usual:
            remote.base = remote.local().clone()

    def upload_changes(
        self, before_wait: Callable[[], None] | None = None
    ) -> bool:
        """Uploads modified weights and the wrapped optimizer's state.

        Returns False if it discarded them instead; see `Team.prepare_assign`.

        Args:
            before_wait: precedes the comparison, which waits for a device.
        """
        if new := self.open():
            self.record_names()
            for remote, values in self.pull(new):
                remote.base = values
        if before_wait:
            before_wait()
        modified = self.uploaded = self.modified()
        states = self._take_moments()
        changed = [
            (remote, states.get(remote))
            for remote in (self.remotes.values() if modified or states else ())
            if remote in modified or remote in states
        ]
        is_load = self.was_loaded
        self.was_loaded = False
        is_owed = self._owes_empty_step
        self._owes_empty_step = False
        if changed or is_owed:
            self._steps.drain()
            team = team_of(self._cluster)
            is_usual = self.usual and modified <= self.usual and not is_load
            prepare = team.prepare_usual if is_usual else team.prepare_assign
            if not prepare():
                self.refresh()
                self.report_upload()
                return False
        if is_load and self.remotes:
            self._upload_load(changed, LOAD_SEED)
        elif changed:
            _assign_changed(changed)
        if self.after_upload:
            self.report_upload()
        return True

    def _take_moments(self) -> dict[RemoteParameter, Any]:
        """Removes the open parameters from the wrapped optimizer's state, and
        returns the moments that it had for them."""
        state = self._optimizer.state
        held = list(filter(None, map(self._by_id.get, map(id, state))))
        return {
            remote: own
            for remote in held
            if (own := state.pop(remote.parameter))
            and translate.is_started(own, remote.rule)
        }

    def upload_moments(self, loaded: Changed) -> None:
        """Uploads loaded moments together with the present weights."""
        has_weights = self.was_loaded
        self.was_loaded = False
        self._upload_load(loaded, LOAD_SEED if has_weights else MOMENTS_SEED)
        self.report_upload()

    def overwrite(
        self, remotes: Iterable[RemoteParameter], is_load: bool
    ) -> None:
        """Uploads these weights without waiting for the peers."""
        changed: Changed = [(remote, None) for remote in remotes]
        self.was_loaded = False
        if is_load:
            self._upload_load(changed, LOAD_SEED)
        else:
            _assign_changed(changed)
        self.report_upload()

    def mark_until_upload(self) -> None:
        """Precedes a write to a table, which takes it at once. The program may
        be writing the dense layers too, as when it swaps in an average."""
        if self.remotes:
            mark = Load(self._cluster, self._marked_tensor(), LOAD_SEED)
            mark.begin()
            self.after_upload.append(mark.cancel)

    def _marked_tensor(self) -> str:
        """The mark of one tensor stands for all dense layers."""
        return min(remote.name for remote in self.remotes.values())

    def _upload_load(self, changed: Changed, seed: int) -> None:
        with self.write_check.loading(self._marked_tensor(), seed) as mark:
            if changed:
                mark.begin()
            _assign_changed(changed)

    def report_upload(self) -> None:
        waiting = self.after_upload
        self.after_upload = []
        for callback in waiting:
            callback()

    def close(self) -> None:
        self.gradients.close()
        if model := self.model:
            model.trained -= self.remotes.keys()
            for parameter in self.remotes if model.is_in_use else ():
                if name := model.parts.names.get(parameter):
                    model.values.mark_saved(name, parameter)


def _is_wanted(name: str, parameter: Tensor, frozen: Collection[str]) -> bool:
    is_trained = parameter.requires_grad or parameter.grad is not None
    return (is_trained or name in frozen) and parameter.numel() > 0


def _assign_changed(changed: Changed) -> None:
    hosts = transfer.download_all([x.local() for x, _ in changed])
    for (remote, state), host in zip(changed, hosts, strict=True):
        remote.assign(state, host)
