"""Keeps one dense parameter equal to its tensor in the cluster."""

from collections.abc import Iterable, Sequence
from typing import Any

import torch
from torch import Tensor

from paramo import _core
from paramo.cluster import Cluster
from paramo.dense import Dense
from paramo.internal import Link
from paramo.rules import Rule
from paramo.torch import private
from paramo.torch.table.rules import translate
from paramo.torch.table.rules.translate import array
from paramo.torch.tensor import transfer

# Uploaded in place of first values that are not finite, which servers refuse.
# Memory from `to_empty` may hold them. No initializer produces this number.
_NO_VALUE = 1.2345678e-30


class RemoteParameter:
    """Attributes:
    base: the last pulled value, which reveals local modifications. It is
        part of a pull's buffer, so it is replaced and never written to.
    rule: the one that the servers have.
    was_undefined: some of the program's first values were not finite.
    """

    def __init__(
        self,
        dense: Dense,
        parameter: Tensor,
        base: Tensor,
        rule: Rule,
        was_undefined: bool,
    ) -> None:
        self.was_undefined = was_undefined
        (self._key,) = dense.shapes
        self.name = f"{dense.name}.{self._key}"
        self.parameter = parameter
        self.base = base
        self.rule = rule
        self._shape = parameter.shape or torch.Size([1])  # in the cluster
        self._dense = dense

    @property
    def tensor(self) -> _core.Tensor:
        tensor: _core.Tensor = self._dense._tensors[self._key]
        return tensor

    @property
    def compressor(self) -> Any:
        return self._dense._compressors.get(self._key)

    @property
    def info(self) -> Any:
        return self.tensor.info

    def pull_part(self, buffer: Tensor) -> Any:
        return self._dense._pull_parts(self._arrays(buffer))[0][0]

    def local(self) -> Tensor:
        return self.parameter.detach().float()

    def with_changes(self, values: Tensor) -> Tensor:
        """Returns `values`, except where the program changed the parameter."""
        local = self.local()
        return local.where(local != self.base, values)

    def is_undefined(self) -> bool:
        """Whether no load or pull has replaced the non-finite first values."""
        if self.was_undefined:
            self.was_undefined = bool((self.local() == _NO_VALUE).any())
        return self.was_undefined

    def differs_from_base(self, buffer: Tensor) -> bool:
        return not buffer.equal(self.base.cpu())

    def assign(
        self, moments: dict[str, Any] | None = None, host: Tensor | None = None
    ) -> None:
        """Uploads the local value and, if given, PyTorch's optimizer state.

        Args:
            host: the local value, if the caller has downloaded it.
        """
        state = (
            None
            if moments is None
            else {
                self._key: translate.from_torch(
                    self.rule.name, moments, self._shape
                )
            }
        )
        values = self.local().cpu() if host is None else host
        self._dense.assign(self._arrays(values), state)
        self.base = self.local().clone()

    def residual(self) -> Tensor:
        """Returns what compressed pushes have left out."""
        return torch.from_numpy(self._dense.residuals()[self._key])

    def set_residual(self, residual: Tensor | None) -> None:
        value = torch.zeros_like(self.base) if residual is None else residual
        self._dense.set_residuals(self._arrays(value.cpu()))

    def _arrays(self, host: Tensor) -> dict[str, Any]:
        return _named_array(self._key, host)


def open_parameters(
    cluster: Cluster,
    named: Sequence[tuple[str, Tensor, Rule]],
    options: dict[str, Any],
) -> list[RemoteParameter]:
    """Creates or opens the tensors of these names; creates all or none."""
    bases = []
    groups = []
    undefined = []
    for name, parameter, rule in named:
        bases.append(
            parameter.detach().to(
                "cpu", copy=True, memory_format=torch.contiguous_format
            )
        )
        undefined.append(not bases[-1].isfinite().all())
        if undefined[-1]:
            bases[-1].nan_to_num_(_NO_VALUE, _NO_VALUE, _NO_VALUE)
        prefix, key = name.rsplit(".", 1)
        groups.append((prefix, _named_array(key, bases[-1]), rule))
    opened = Link(cluster).create_tensors(list(groups), **options)
    return [
        RemoteParameter(dense, parameter, base, rule, flag)
        for dense, base, (_, parameter, rule), flag in zip(
            opened, bases, named, undefined, strict=True
        )
    ]


def read_moments(
    cluster: Cluster, remotes: Sequence[RemoteParameter]
) -> dict[Tensor, dict[str, Tensor]]:
    """Returns the cluster's optimizer state in PyTorch's format."""
    states = Link(cluster).read_states([x.tensor for x in remotes])
    return {
        x.parameter: translate.to_torch(
            x.rule.name, x.rule.params(), state, x.parameter.shape
        )
        for x, state in zip(remotes, states, strict=True)
    }


def _named_array(key: str, host: Tensor) -> dict[str, Any]:
    return {key: array(host if host.dim() else host[None])}


def find_modified(remotes: Iterable[RemoteParameter]) -> set[RemoteParameter]:
    """Returns those that differ from their base, after one wait per device."""
    on_host = []
    by_device: dict[torch.device, list[RemoteParameter]] = {}
    for remote in remotes:
        if remote.parameter.is_cpu and remote.base.is_cpu:
            on_host.append(remote)
            continue
        remote.base = remote.base.to(device := remote.parameter.device)
        by_device.setdefault(device, []).append(remote)
    indices = _core.find_different(  # `Tensor.equal` is not vectorized
        [x.parameter.float().numpy(force=True) for x in on_host],
        [x.base.numpy() for x in on_host],
    )
    found = {on_host[i] for i in indices}
    for own in by_device.values():
        distances = private.foreach_norm(
            private.foreach_add(
                [x.local() for x in own], [x.base for x in own], alpha=-1
            ),
            1,
        )
        flags = transfer.download(torch.stack(distances)).tolist()
        found.update(x for x, flag in zip(own, flags, strict=True) if flag)
    return found
