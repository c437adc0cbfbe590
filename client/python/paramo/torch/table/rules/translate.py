"""Translates PyTorch's optimizers and their state to the servers' rules."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor, optim

from paramo import rules
from paramo.table import Table
from paramo.torch.messages import invalid
from paramo.torch.private import IN_BACKWARD
from paramo.torch.table.rules import decay, placeholder
from paramo.torch.table.rules.combined import Combined

Group = dict[str, Any]

_UNSUPPORTED = ("dampening", "lr_decay", "amsgrad", "centered")
# The options of a group, besides its rate, that decide how a table is pushed.
RULE_OPTIONS = (
    "momentum",
    "nesterov",
    "eps",
    "alpha",
    "betas",
    "beta1",
    "beta2",
    "weight_decay",
    "decoupled_weight_decay",
    "maximize",
    *_UNSUPPORTED,
)
INITIAL_SUM = "initial_accumulator_value"
# The slot that has one number per row, by rule.
ROW_SLOTS = {
    "rowwise_adagrad": "square_sum",
    "partial_rowwise_adam": "mean_square",
}
# The rules that count the steps of each row.
COUNTING = ("adam", "adamw", "partial_rowwise_adam")
# Those rules count each row's steps. This entry, [n], has how many fewer a row
# has than "step". PyTorch ignores it, and its own steps leave it right.
STEPS_BEHIND = "steps_behind"
# PyTorch's name for each slot, by rule.
_SLOTS = {
    "momentum": {"velocity": "momentum_buffer"},
    "nesterov": {"velocity": "momentum_buffer"},
    "adagrad": {"square_sum": "sum"},
    "rowwise_adagrad": {"square_sum": "sum"},
    "rmsprop": {"mean_square": "square_avg"},
    "adam": {"mean": "exp_avg", "mean_square": "exp_avg_sq"},
    "adamw": {"mean": "exp_avg", "mean_square": "exp_avg_sq"},
    "uncorrected_adam": {"mean": "exp_avg", "mean_square": "exp_avg_sq"},
    "partial_rowwise_adam": {"mean": "exp_avg", "mean_square": "exp_avg_sq"},
}


def member(optimizer: optim.Optimizer, group: Group) -> optim.Optimizer:
    """Returns the optimizer whose class gives a group its rule."""
    if isinstance(optimizer, Combined):
        return optimizer.member(group)
    return optimizer


def rule_of(optimizer: optim.Optimizer, group: Group) -> rules.Rule:
    """Returns the group's rule. Steps scale its rate, which is never zero.

    It lacks coupled weight decay, which a worker adds to a dense gradient.
    """
    kind = type(own := member(optimizer, group))
    if not isinstance(own, optim.Optimizer):  # such as fastai's
        raise invalid(
            f"{kind.__module__}.{kind.__name__} is not an optimizer of PyTorch",
            "pass one of torch.optim, such as Adagrad, and give the framework "
            "the optimizer that distribute returns",
        )
    initial = own.defaults.get(INITIAL_SUM, 0.0)  # PyTorch ignores a group's
    lr = float(group.get("initial_lr", group.get("lr")) or 1)
    if not any(group.get(option) for option in _UNSUPPORTED):
        if kind is optim.SGD:
            rule = rules.Nesterov if group["nesterov"] else rules.Momentum
            momentum = group["momentum"]
            return rule(lr, momentum) if momentum else rules.SGD(lr)
        if kind is optim.Adagrad:
            return rules.Adagrad(lr, group["eps"], 0.0, initial)
        if (kind.__module__, kind.__name__) == (
            "torchrec.optim.rowwise_adagrad",
            "RowWiseAdagrad",
        ):
            return rules.RowwiseAdagrad(lr, group["eps"], 0.0, initial)
        if placeholder.is_partial_rowwise_adam(kind):
            return rules.PartialRowwiseAdam(
                lr,
                group["beta1"],
                group["beta2"],
                group["eps"],
                group["weight_decay"],
            )
        if kind is optim.RMSprop and not group["momentum"]:
            return rules.RMSprop(lr, group["alpha"], group["eps"])
        if kind in (optim.Adam, optim.AdamW, optim.SparseAdam):
            beta1, beta2 = map(float, group["betas"])
            if kind is optim.SparseAdam:  # see sparse_adam.py
                return rules.UncorrectedAdam(lr, beta1, beta2, group["eps"])
            if kind is optim.AdamW or group.get("decoupled_weight_decay"):
                return rules.AdamW(
                    lr, beta1, beta2, group["eps"], group["weight_decay"]
                )
            return rules.Adam(lr, beta1, beta2, group["eps"])
    refused = _UNSUPPORTED + ("momentum",) * (kind is optim.RMSprop)
    causes = ", ".join(f"{x}={group[x]}" for x in refused if group.get(x))
    raise invalid(
        f"the servers have no rule for {kind.__name__}"
        + (f" with {causes}" if causes else ""),
        "use SGD, Adagrad, Adam, AdamW, momentum-free RMSprop or TorchRec's "
        "RowWiseAdagrad or PartialRowWiseAdam, without "
        f"{', '.join(_UNSUPPORTED)}. Only the tables need one of these with "
        'dense="allreduce" or dense="external"',
    )


def table_rule_of(optimizer: optim.Optimizer, group: Group) -> rules.Rule:
    """Returns the rule of a new table, which includes the weight decay."""
    rule = rule_of(optimizer, group)
    return decay.with_group_decay(rule, decay.coupled(rule.name, group))


def has_options(table: Table, rule: rules.Rule) -> bool:
    """Ignores the rate, which each push scales, and a decay that is left
    entirely to the workers."""
    ignored = {"lr"}
    if decay.is_of_group(rule) and not decay.stored(table):
        ignored.add(decay.PARAM)
    stored = table.rule_params
    wanted = rule.params()
    return all(
        stored.get(key, 0) == wanted.get(key, 0)
        for key in (stored.keys() | wanted.keys()) - ignored
    )


def optimizer_in_backward(parameter: Tensor) -> optim.Optimizer | None:
    """Returns the optimizer that `_apply_optimizer_in_backward` attached."""
    attached: list[optim.Optimizer] = vars(parameter).get(IN_BACKWARD, [])
    return placeholder.complete(attached[0]) if attached else None


def with_lr(rule: Any, lr: float) -> rules.Rule:
    changed: rules.Rule = replace(rule, lr=lr)
    return changed


def with_row_steps(rule: Any) -> Any:
    """Returns `rule` for a stored table that trains SparseAdam as "adam"."""
    is_sparse_adam = isinstance(rule, rules.UncorrectedAdam)
    return rules.Adam(**rule.params()) if is_sparse_adam else rule


def lr_scale(stored: rules.Rule, wanted: rules.Rule, group: Group) -> float:
    """Returns the factor that gives `stored` the group's learning rate."""
    lr = stored.params()["lr"]
    if decay.is_of_group(stored):  # the workers make up for a change
        stored = decay.with_group_decay(stored, 0)
    if stored not in (with_lr(wanted, lr), with_lr(with_row_steps(wanted), lr)):
        raise invalid(
            f"the optimizer changed to {wanted}; the servers have {stored}",
            "change only the learning rate. For OneCycleLR or CyclicLR, pass "
            "cycle_momentum=False",
        )
    return float(group["lr"]) / lr


class Scales:
    """Computes `lr_scale` once for each group and rule of one step."""

    def __init__(self) -> None:
        self._last: dict[int, tuple[rules.Rule, float]] = {}

    def of(
        self, stored: rules.Rule, optimizer: optim.Optimizer, group: Group
    ) -> float:
        last = self._last.get(id(group))
        if last is None or last[0] != stored:
            scale = lr_scale(stored, rule_of(optimizer, group), group)
            last = self._last[id(group)] = stored, scale
        return last[1]


def effective_gradient(
    grad: Tensor,
    weights: Any,
    rule: rules.Rule,
    group: Group,
    stored_decay: float = 0.0,
) -> Tensor:
    """Applies the options that the servers' rule lacks."""
    if group.get("maximize"):
        grad = -grad
    if remainder := decay.coupled(rule.name, group) - stored_decay:
        grad = grad.add(weights.detach().to(grad.device), alpha=remainder)
    return grad


def updates_unused_rows(rule: rules.Rule, group: Group) -> bool:
    return rule.name not in (
        "sgd",
        "adagrad",
        "rowwise_adagrad",
        "uncorrected_adam",
    ) or bool(group.get("weight_decay"))


def is_started(state: Mapping[str, Any], rule: rules.Rule) -> bool:
    """Whether PyTorch's state differs from that of a new optimizer."""
    initial = rule.params().get(INITIAL_SUM)
    return any(
        (value != initial if initial and name == "sum" else value).any()
        for name, value in state.items()
        if torch.is_tensor(value)
    )


def _slot_shapes(
    rule: str, shape: torch.Size
) -> list[tuple[str, str, torch.Size]]:
    """Returns each slot with PyTorch's name and shape."""
    return [
        (
            slot,
            name,
            torch.Size([shape[0], 1]) if slot == ROW_SLOTS.get(rule) else shape,
        )
        for slot, name in _SLOTS.get(rule, {}).items()
    ]


def state_shapes(rule: str, shape: torch.Size) -> dict[str, Any]:
    """Returns the entries of PyTorch's state that a rule needs."""
    shapes = {name: own for _, name, own in _slot_shapes(rule, shape)}
    return {**shapes, "step": ()} if rule in COUNTING else shapes


def to_torch(
    rule: str,
    params: Mapping[str, float],
    state: Mapping[str, Any],
    shape: torch.Size,
) -> dict[str, Tensor]:
    moments = {
        name: torch.from_numpy(state[slot]).reshape(own)
        for slot, name, own in _slot_shapes(rule, shape)
    }
    if initial := params.get(INITIAL_SUM):  # the servers take 0 for it
        moments["sum"] = moments["sum"].where(moments["sum"] != 0, initial)
    if moments and "momentum_buffer" not in moments:
        moments["step"] = torch.tensor(float(state["step"].max()), device="cpu")
    return moments


def from_torch(
    rule: str, state: Mapping[str, Any], shape: torch.Size
) -> dict[str, Any]:
    """Returns the state for an assign; missing moments are zero."""
    slots: dict[str, Any] = {
        slot: array(
            torch.zeros(own, device="cpu")
            if state.get(name) is None
            else state[name].to_dense().reshape(own).cpu()
        )
        for slot, name, own in _slot_shapes(rule, shape)
    }
    if rule in COUNTING:
        slots["step"] = int(state.get("step", 0))
        if (lag := state.get(STEPS_BEHIND)) is not None:
            steps = slots["step"] - lag.cpu().double().round().long()
            slots["step"] = steps.clamp(min=0).numpy()
    return slots


def array(tensor: Tensor) -> Any:
    """Returns contiguous, aligned data, with floats as float32, through NumPy
    where that is cheaper."""
    tensor = tensor.detach().contiguous()
    if tensor.dtype is not torch.float32 and tensor.is_floating_point():
        tensor = tensor.float()
    if not tensor.is_cpu:
        return tensor
    host = tensor.numpy()
    return host if host.flags.aligned else host.copy()


def key_array(keys: Tensor) -> Any:
    """Reinterprets signed keys as the servers' unsigned ones."""
    return array(keys.cpu()).view("uint64")
