"""Keeps one dense parameter equal to its tensor in the cluster."""

from typing import Any

import torch
from torch import Tensor

from paramo.cluster import Cluster
from paramo.rules import Rule
from paramo.torch import peers
from paramo.torch.step import translate
from paramo.torch.step.translate import Group, array
from paramo.torch.tensor.gradient import Fingerprint


class RemoteParameter:
    """Holds the last pulled value, which reveals local modifications."""

    def __init__(self, cluster: Cluster, name: str, parameter: Tensor,
                 rule: Rule, options: dict[str, Any]) -> None:
        self._parameter = parameter
        self.name = name
        self._rule = rule
        prefix, self._key = name.rsplit(".", 1)
        self._pulled = torch.atleast_1d(parameter.detach()).clone(
            memory_format=torch.contiguous_format)
        self._spare: Tensor | None = None
        self._dense = cluster.dense(prefix, {self._key: self._pulled.cpu()},
                                    rule=rule, **options)
        fingerprint = self._fingerprint = Fingerprint(
            lambda: peers.shared_job(cluster))
        fingerprint.record(parameter.grad)
        self._hook = (parameter.register_post_accumulate_grad_hook(
            lambda tensor: fingerprint.record(tensor.grad))
                      if parameter.requires_grad else None)

    def close(self) -> None:
        if self._hook is not None:
            self._hook.remove()

    @property
    def info(self) -> Any:
        return self._dense._tensors[self._key].info

    def buffer(self) -> Tensor:
        """Returns memory for a pull, which may fail halfway."""
        spare, self._spare = self._spare, None
        return torch.empty_like(self._pulled) if spare is None else spare

    def pull_part(self, buffer: Tensor) -> Any:
        return self._dense._pull_parts({self._key: array(buffer)})[0][0]

    def accept_pull(self, buffer: Tensor,
                    may_be_modified: bool = False) -> bool:
        """Takes the pulled values, except where the program changed its own.

        Returns whether it did; the next step then uploads the parameter.
        """
        if buffer is self._pulled:  # Ctrl-C interrupted an earlier call
            return False
        changed = may_be_modified and self.modified()
        values = buffer
        if changed:
            local = self._local()
            values = local.where(local != self._pulled, buffer)
        self._parameter.data.copy_(values.view_as(self._parameter))
        self._spare, self._pulled = self._pulled, buffer
        return changed

    def take_as_base(self, buffer: Tensor) -> None:
        """Compares the parameter with these pulled values from now on."""
        self._pulled = buffer

    def differs_from_base(self, buffer: Tensor) -> bool:
        return not buffer.equal(self._pulled)

    def modified(self) -> bool:
        if self._pulled.is_cpu:  # Tensor.equal is not vectorized
            return bool((self._local().numpy() != self._pulled.numpy()).any())
        return not self._local().equal(self._pulled)

    def gradient_modified(self) -> bool:
        return self._fingerprint.differs(self._parameter.grad)

    def was_updated(self) -> bool:
        return bool(self._dense.read()[1][self._key]["count"].max() > 1)

    def assign(self, moments: dict[str, Any] | None = None) -> None:
        """Uploads the local value and, if given, PyTorch's optimizer state."""
        state = None if moments is None else {self._key: translate.from_torch(
            self._rule.name, moments, self._pulled.shape)}
        self._dense.assign({self._key: array(self._local().cpu())}, state)
        self._pulled.copy_(self._local())

    def moments(self) -> dict[str, Tensor]:
        return translate.to_torch(self._rule.name,
                                  self._dense.read()[1][self._key],
                                  self._parameter.shape)

    def residual(self) -> Tensor:
        """Returns what compressed pushes have left out."""
        return torch.from_numpy(self._dense.residuals()[self._key])

    def set_residual(self, residual: Tensor | None) -> None:
        value = torch.zeros_like(self._pulled) if residual is None else residual
        self._dense.set_residuals({self._key: array(value.cpu())})

    def push_parts(self, rule: Rule, group: Group) -> list[Any]:
        scale = translate.lr_scale(self._rule, rule, group)
        if self._parameter.grad is None:
            return []
        grad = translate.effective_gradient(
            self._parameter.grad.to_dense(), self._parameter.detach, rule,
            group)
        return self._dense._push_parts(
            {self._key: array(grad.reshape(self._pulled.shape))}, scale)

    def _local(self) -> Tensor:
        return self._parameter.detach().view_as(self._pulled).to(self._pulled)
