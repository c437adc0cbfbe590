"""The training state of which every worker holds a copy."""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

from torch import Tensor, nn

from paramo.model_state import ModelState, assign
from paramo.torch.allreduce import dormant
from paramo.torch.allreduce.buckets import Buckets
from paramo.torch.data.position import Position
from paramo.torch.messages import invalid
from paramo.torch.model import extra_state
from paramo.torch.model.extras import with_own_options
from paramo.torch.model.parts import Parts
from paramo.torch.model.statistics import overflowed
from paramo.torch.model.values import encode
from paramo.torch.run.state import RunState
from paramo.torch.step.table_set import hiding_tables
from paramo.torch.table.rows import by_handle
from paramo.torch.table.rules import combined
from paramo.torch.tensor import samples

_KINDS = "optimizer, scheduler and state: "


class Replica:
    """Saves and loads a worker's state.

    Attributes:
        state: the names and kinds of the shared `tensors`.
        parameters: the shared ones, in the model's order.
        buffers: the values on which the workers last agreed. The model's own
            are ahead of these during a step.
        earlier_buffers: those of `buffers` that this step has since changed.
        extras: further objects with `state_dict` and `load_state_dict`.
        last_step: knows what the program has changed since.
        dormant: the moments of the groups that this run may yet add.
        buckets: have the state of the compression; set after joining.
    """

    def __init__(
        self, run: RunState, model: nn.Module, kinds: Mapping[str, str] | None
    ) -> None:
        parts = Parts(model)
        self.tensors = parts.tensors
        self._extra = parts.extra
        self.state = ModelState(self.tensors, kinds)
        self.optimizer = run.optimizer
        self.progress = run.progress
        self.extras = list(run.extras.values())
        self.epochs = run.epochs
        self._given = len(self.extras)  # the placement may add its own
        self.buckets: Buckets | None = None
        self.anchors: list[Tensor] = []  # with local steps, only these agree
        self._positions = {p: i for i, p in enumerate(model.parameters())}
        self.dormant = dormant.DormantMoments(self.optimizer, self._positions)
        tensors = self.state.tensors()
        shared = set(tensors.values())
        self.parameters: list[Tensor] = [
            p for p in self._positions if p in shared
        ]
        self.buffers: dict[str, Tensor] = {
            name: tensor.detach().clone()
            for name, tensor in tensors.items()
            if tensor not in self._positions
        }
        self.earlier_buffers: dict[str, Tensor] = {}
        self.last_step = run.last_step
        for group in self.optimizer.param_groups:
            self.check_group(group)

    def check_group(self, group: dict[str, Any]) -> None:
        """Raises InvalidArgument if it has a parameter outside the model."""
        for parameter in group["params"]:
            if not (parameter in self._positions or id(parameter) in by_handle):
                raise invalid(
                    f"the optimizer has a {list(parameter.shape)} parameter "
                    "that the model lacks",
                    "pass all trained modules, as in nn.ModuleList([model, "
                    "loss])",
                )

    def signature(self) -> str:
        """Returns `name: value` lines on which all workers must agree."""
        members = combined.members_of(self.optimizer)
        kinds = ["+".join(type(x).__name__ for x in members)]
        kinds += [type(x).__name__ for x in self.extras]
        names = {id(x): name for name, x in self.state.tensors().items()}
        if not all(id(p) in names for p in self.parameters):
            raise invalid(
                "a parameter of the model has been replaced by another object",
                "write to it with copy_, or load without assign=True",
            )
        order = ",".join(names[id(p)] for p in self.parameters)
        return (
            f"{self.state.signature()}"
            f"order of the parameters: {zlib.crc32(order.encode()):08x}\n"
            f"{_KINDS}{', '.join(kinds)}\n"
        )

    def groups(self) -> list[list[int]]:
        """Returns the positions of each group's dense parameters."""
        return [
            [self._positions[p] for p in x["params"] if id(p) not in by_handle]
            for x in self.optimizer.param_groups
        ]

    def checksum(self) -> int:
        """Samples one parameter, another one in each step."""
        if not self.parameters:
            return 0
        parameter = self.parameters[self.progress.steps % len(self.parameters)]
        return samples.checksum(self.anchors or [parameter])

    def exact_checksum(self) -> int:
        """Covers all bits of the parameters."""
        sums = list(map(samples.exact_checksum, self.parameters))
        return zlib.crc32(repr(sums).encode())

    def save(self, in_step: bool) -> list[bytes]:
        """Returns the encoded parts of `parts`."""
        return list(map(encode, self.parts(in_step)))

    def parts(
        self, in_step: bool, instead: Mapping[Tensor, Tensor] | None = None
    ) -> list[Any]:
        """Returns the model, and what only training needs, without a copy.

        Args:
            in_step: leaves out the forward pass's changes to the buffers.
            instead: values to take in place of these tensors' own.
        """
        held = {x.name: self.tensors[x.name] for x in self.state.entries}
        instead = instead or {}
        tensors = {k: instead.get(x, x).detach() for k, x in held.items()}
        with hiding_tables(self.optimizer) as optimizer:
            training: dict[str, Any] = {
                "signature": self.signature(),
                "groups": self.groups(),
                "optimizer": optimizer.state_dict(),
                "extras": [extra.state_dict() for extra in self.extras],
                "trained": [p.requires_grad for p in self.parameters],
                "progress": asdict(self.progress),
                "epoch_start": self.epochs.start,
            }
        if self.buckets and (factors := self.buckets.factors()):
            training["factors"] = factors
        if self.dormant.moments:
            training[dormant.KEY] = self.dormant.moments
        agreed = self.buffers if in_step else overflowed(tensors, self.buffers)
        tensors |= {name: self.buffers[name] for name in agreed}
        return [tensors | self._extra.save(), training]

    def load(
        self, tensors: dict[str, Tensor], training: Any, moments: bool = True
    ) -> None:
        """Takes the decoded parts of `save`."""
        listed = list(self._positions)
        with hiding_tables(self.optimizer) as optimizer:
            # The run may have unfrozen layers since the script's first lines.
            for added in training["groups"][len(optimizer.param_groups) :]:
                optimizer.add_param_group(
                    {"params": [listed[i] for i in added]}
                )
            own: dict[str, Any] = {}
            own["param_groups"] = self._in_own_order(training)
            if not moments:
                fresh = optimizer.state_dict()
                own["state"] = fresh["state"]
                own["param_groups"] = [
                    saved | {"params": group["params"]}
                    for saved, group in zip(
                        own["param_groups"], fresh["param_groups"], strict=True
                    )
                ]
            optimizer.load_state_dict(training["optimizer"] | own)
        self.dormant.moments = training.get(dormant.KEY, {}) if moments else {}
        for name, values in tensors.items():
            if not extra_state.is_key(name):
                assign(self.tensors[name], values)
        self._extra.load(tensors)
        for name, buffer in self.buffers.items():
            buffer.copy_(tensors[name])
        for index, trained in enumerate(training["trained"]):
            self.parameters[index].requires_grad_(trained)
        self._load_extras(training["extras"])
        self.epochs.start = training.get("epoch_start")
        if self.buckets is not None and moments and "factors" in training:
            self.buckets.arrange(self.buckets.trained())
            self.buckets.load_factors(training["factors"])
        self.progress.assign(Position(**training["progress"]))
        self.last_step.note_state()

    def renewed(self, training: Any) -> Any:
        """Returns a save's training state as a new run takes it.

        The moments and the other extras stay. The position, the schedulers and
        all options are the script's.
        """
        head, _, kinds = training["signature"].rpartition(_KINDS)
        optimizer, *names = kinds.strip().split(", ")
        saved = list(zip(names, training["extras"], strict=True))
        extras = []
        for extra in self.extras:
            own = extra.state_dict()
            kind = type(extra).__name__
            found = [i for i, (name, _) in enumerate(saved) if name == kind]
            if found and not self.epochs.follows(extra):
                own = with_own_options(own, saved.pop(found[0])[1])
            extras.append(own)
        names = [optimizer, *(type(x).__name__ for x in self.extras)]
        with hiding_tables(self.optimizer) as dense:
            options = with_own_options(
                dense.state_dict(), training["optimizer"]
            )
        return training | {
            "signature": f"{head}{_KINDS}{', '.join(names)}\n",
            "groups": training["groups"][: len(options["param_groups"])],
            "optimizer": options,
            dormant.KEY: dormant.beyond(training, len(options["param_groups"])),
            "extras": extras,
            "epoch_start": None,
            "trained": [p.requires_grad for p in self.parameters],
            "progress": asdict(Position(**training["progress"]).renewed()),
        }

    def save_own(self) -> dict[str, Any]:
        """Returns the state that none of the program's objects has."""
        own: dict[str, Any] = {}
        if extras := self.extras[self._given :]:
            own["extras"] = [extra.state_dict() for extra in extras]
        if self.buckets and (factors := self.buckets.factors()):
            own |= {"factors": factors, "residuals": self.buckets.residuals()}
        return own

    def load_own(self, own: dict[str, Any], takes_residuals: bool) -> None:
        """Only the sum of all workers' residuals counts, so one takes them."""
        states = own.get("extras", ())
        for extra, state in zip(
            self.extras[self._given :], states, strict=False
        ):
            extra.load_state_dict(state)
        if (buckets := self.buckets) is not None and "factors" in own:
            buckets.arrange(buckets.trained())
            buckets.load_factors(own["factors"])
            buckets.add_residuals(
                {k: -x for k, x in buckets.residuals().items()}
            )
            buckets.add_residuals(own["residuals"] if takes_residuals else {})

    def save_schedule(self) -> bytes:
        """Returns the options of the parameter groups, and the extras."""
        options = [
            {key: value for key, value in group.items() if key != "params"}
            for group in self.optimizer.param_groups
        ]
        return encode([options, [x.state_dict() for x in self.extras]])

    def load_schedule(self, options: list[Any], extras: list[Any]) -> None:
        groups = self.optimizer.param_groups
        if len(groups) != len(options):
            raise invalid(
                f"the optimizer has {len(groups)} parameter groups here and "
                f"{len(options)} on another worker",
                "add a group at the same step on all workers",
            )
        for group, saved in zip(groups, options, strict=True):
            group.update(saved)
        self._load_extras(extras)

    def _in_own_order(self, training: Any) -> list[dict[str, Any]]:
        """Returns the saved groups, whose moments PyTorch matches by order."""
        groups = list(training["optimizer"]["param_groups"])
        for index, (own, saved) in enumerate(
            zip(self.groups(), training["groups"], strict=False)
        ):
            if own != saved and set(own) == set(saved):
                keys = dict(zip(saved, groups[index]["params"], strict=True))
                ordered = [keys[position] for position in own]
                groups[index] = groups[index] | {"params": ordered}
        return groups

    def _load_extras(self, states: list[Any]) -> None:
        for extra, state in zip(self.extras, states, strict=True):
            extra.load_state_dict(state)
