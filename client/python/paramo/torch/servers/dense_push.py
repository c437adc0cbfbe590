"""Decides how each step pushes the dense parameters."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor

from paramo.torch import private
from paramo.torch.servers.parameter import RemoteParameter
from paramo.torch.step.push_plan import OptionWatch
from paramo.torch.table.rules import decay, translate
from paramo.torch.table.rules.translate import Group
from paramo.torch.tensor import foreach
from paramo.torch.tensor.download import Download


class DensePush:
    """Is valid until the optimizer's parameters or the open ones change.

    Args:
        remotes: maps the id of each open parameter to its tensor.

    Attributes:
        tensors: the argument of the native `StepPlan`. A change replaces it.
    """

    def __init__(
        self,
        optimizer: torch.optim.Optimizer,
        remotes: Mapping[int, RemoteParameter],
    ) -> None:
        self._optimizer = optimizer
        self._remotes = remotes
        self._options = OptionWatch(list(optimizer.param_groups))
        self.tensors: list[Any] = []
        self._parameters: list[Tensor] = []
        self._rates: list[tuple[Group, float]] = []  # with the servers' rate
        # The parameters of a group whose options the servers' rule lacks, its
        # sign, and its weight decay.
        self._adjusted: list[tuple[range, bool, float]] = []
        self._is_on_device = False  # in the last step
        self._started: tuple[dict[int, Tensor], Download] | None = None

    def start_download(self) -> None:
        """Lets the step's first wait for a device also cover `collect`."""
        if self._is_on_device:
            grads = self._gradients()
            self._started = grads, Download(list(grads.values()), checks=True)

    def forget_download(self) -> None:
        self._started = None

    def collect(self) -> tuple[list[Any], list[float], bool]:
        """Returns each tensor's gradient or None, the factors on the rates, and
        whether a device has found all gradients finite. It downloads all
        gradients in one copy."""
        grads, download = self._started or (self._gradients(), None)
        hosts = list(grads.values())
        self._is_on_device = bool([x for x in hosts if not x.is_cpu])
        are_finite = not hosts
        if self._is_on_device:
            download = download or Download(hosts, checks=True)
            hosts, are_finite = download.wait(), download.are_finite()
        arrays: list[Any] = [None] * len(self._parameters)
        for i, host in zip(grads, hosts, strict=True):
            arrays[i] = host.float().numpy(force=True)
        rates = [float(x["lr"]) / rate for x, rate in self._rates]
        return arrays, rates, are_finite

    def _gradients(self) -> dict[int, Tensor]:
        if self._options.have_changed():
            self._decide()
            self._options.accept()
        grads = {
            i: grad if grad.layout is torch.strided else grad.to_dense()
            for i, x in enumerate(self._parameters)
            if (grad := x.grad) is not None
        }
        for indices, maximizes, factor in self._adjusted:
            own = [i for i in indices if i in grads]
            found = self._adjust(own, grads, maximizes, factor)
            grads.update(zip(own, found, strict=True))
        return grads

    def _decide(self) -> None:
        self.tensors = []
        self._parameters = []
        self._rates = []
        self._adjusted = []
        for group in self._optimizer.param_groups:
            rule = translate.rule_of(self._optimizer, group)
            first = len(self._parameters)
            stored = None
            held = map(self._remotes.get, map(id, group["params"]))
            for remote in filter(None, held):
                if remote.rule != stored:
                    stored = remote.rule
                    translate.lr_scale(stored, rule, group)  # checks the rule
                    self._rates.append((group, stored.params()["lr"]))
                rate = len(self._rates) - 1
                self.tensors.append((remote.tensor, remote.compressor, rate))
                self._parameters.append(remote.parameter)
            maximizes = bool(group.get("maximize"))
            if (factor := decay.coupled(rule.name, group)) or maximizes:
                indices = range(first, len(self._parameters))
                self._adjusted.append((indices, maximizes, factor))

    def _adjust(
        self,
        indices: list[int],
        grads: Mapping[int, Tensor],
        maximizes: bool,
        factor: float,
    ) -> list[Tensor]:
        results = [grads[i] for i in indices]
        if maximizes:
            foreach.scale(results := foreach.clone(results), -1)
        if factor:
            add = functools.partial(private.foreach_add, alpha=factor)
            values = [self._parameters[i].detach() for i in indices]
            results = foreach.apply(add, results, values)
        return results
