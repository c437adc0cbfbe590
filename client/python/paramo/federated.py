"""Federated learning for PyTorch and NumPy models.

The guide is docs/strategies/federated.md.

A model is a `torch.nn.Module`, an array, or a list or dict of arrays. Paramo
changes it in place. `paramo.model_state` defines which tensors are parameters,
statistics and constants.
"""

from __future__ import annotations

import contextlib
import json
import math
import numbers
import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple

import numpy as np

from paramo import _core
from paramo.cluster import _note_connection
from paramo.errors import (
    Cancelled,
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
)
from paramo.federated_model import (
    Arrays,
    Floats,
    Packing,
    SiteModel,
    load_into,
    warn,
)
from paramo.local import LocalCluster
from paramo.partitions import dirichlet_partition, shard_partition

__all__ = ["Federation", "Metric", "Report", "RoundReport", "Site",
           "dirichlet_partition", "shard_partition"]

_FINISHED = ("done", "budget_spent", "stopped")
_METRICS_MAX = 16


class Metric(NamedTuple):
    """The mean is weighted. The percentiles count each site once."""

    sites: int
    mean: float
    min: float
    p10: float
    p50: float
    p90: float
    max: float


class RoundReport(NamedTuple):
    """One round. `error` says why it was aborted, and is otherwise empty."""

    round: int
    sampled: int
    accepted: int
    error: str
    metrics: dict[str, Metric]


class _ReportFields(NamedTuple):
    state: str
    rounds: int
    aborted: int
    sites: int
    epsilon: float | None
    rejected: dict[str, int]
    history: list[RoundReport]


class Report(_ReportFields):
    """The progress of a federation.

    Attributes:
        state: "waiting", "running", "done", "budget_spent" or "stopped".
        rounds, aborted: numbers of applied and of aborted rounds.
        sites: number of connected sites.
        epsilon: the spent privacy budget; None without `privacy`.
        rejected: numbers of rejected contributions, by cause.
        history: the last 256 rounds.
        warnings: what the owner should know, by cause.
        kept_rounds: the evaluated rounds whose models `weights` can fetch.

    The last two are not items of the tuple.
    """

    warnings: Mapping[str, str] = MappingProxyType({})
    kept_rounds: Sequence[int] = ()

    @property
    def metrics(self) -> dict[str, Metric]:
        """The latest evaluation, and at the end that of the final model.

        It is empty if that has no valid value. `history` has the earlier ones.
        """
        return self._evaluation()[1]

    def _evaluation(self) -> tuple[int, dict[str, Metric]]:
        first = (self.rounds if self.state in _FINISHED
                 else max(self.kept_rounds, default=0))
        return next(((one.round, one.metrics) for one in self.history[::-1]
                     if one.metrics and one.round >= first), (0, {}))


class Federation:
    """Names a federation. The owner calls `create`, and each site `join`.

    Args:
        name: 1 to 100 characters of a-z, 0-9, ".", "_" and "-".
        address: "host:port" of each coordinator, separated by commas, or a
            LocalCluster. The default is $PARAMO_ADDRESS.
        tls_dir: the certificate directory. The default is $PARAMO_TLS_DIR.
        timeout: seconds to retry a request before raising Unavailable.

    All methods can raise NotFound and PermissionDenied.
    """

    def __init__(self, name: str, address: str | LocalCluster | None = None, *,
                 tls_dir: str | os.PathLike[str] | None = None,
                 timeout: float = 300.0) -> None:
        _note_connection()
        self._cluster = address  # keeps a LocalCluster alive
        if isinstance(address, LocalCluster):
            address.start()
            tls_dir = tls_dir or address.tls_dir or ""
            address = address.address
        self._target = (name, address or "",
                        None if tls_dir is None else os.fspath(tls_dir),
                        _milliseconds(timeout, "timeout"))
        self._core = _core.Federation(self._target)
        self._watched = 0  # the round whose metrics `watch` has just yielded

    def create(self, model: Any, *, local: str | Iterable[str] = (),
               kinds: Mapping[str, str] | None = None,
               site_settings: Mapping[Any, Any] | None = None,
               **settings: Any) -> Federation:
        """Creates the federation with `model` as its start, and returns self.

        An existing federation keeps its model and progress. Only `rounds`,
        `deadline`, `min_sites` and `site_settings` can be changed this way. It
        warns if no round is left.

        Args:
            local: names or glob patterns of tensors or submodules that stay at
                the sites.
            kinds: "parameter", "statistic", "variance" or "constant" by such a
                pattern, where the default is wrong. The sites follow it.
            site_settings: as for `configure`, from the first round on. Those
                of the previous `create` do not undo a later `configure`.
            settings: `sites`, `rounds` and the other keys of
                docs/strategies/federated.md. `deadline` is in seconds.

        Raises:
            InvalidArgument: a setting, an unsound combination, or the model.
            AlreadyExists: it exists with other settings or other tensors.
        """
        settings = {key: value for key, value in settings.items()
                    if value is not None}
        packing, values = Packing.of(model, local, kinds, "privacy" in settings)
        if not isinstance(deadline := settings.get("deadline", ""), str):
            settings["deadline"] = f"{_milliseconds(deadline, 'deadline')}ms"
        self._core.create(
            json.dumps(settings, default=_plain_setting), packing.layout,
            values, packing.parts(len(values)),
            len(values) - sum(entry.size for entry in packing.floats),
            packing.description, _schedule(site_settings or {}))
        return self

    def configure(self, site_settings: Mapping[Any, Any]) -> None:
        """Replaces what the sites find in `Site.settings` in later rounds.

        Args:
            site_settings: a dict of JSON values, such as {"lr": 0.1}, or such
                dicts by the round from which each applies, such as
                {1: {"lr": 0.1}, 50: {"lr": 0.01}}. A round may be a string of
                digits, as in JSON.

        Raises:
            InvalidArgument: not JSON, over 4 KiB a round or 512 KiB in all.
        """
        self._core.configure(_schedule(site_settings))

    def join(self, model: Any, name: str = "", *, weight: float = 1,
             local: str | Iterable[str] = (), require_secure: bool = False,
             max_epsilon: float | None = None,
             max_delta: float | None = None) -> Site:
        """Joins as a site, waiting up to the timeout for `create`.

        Args:
            name: unique among the sites. A site certificate overrides it.
            weight: usually the number of training examples. With 0, the site
                only receives the final model.
            local: as given to `create`.
            require_secure: refuse a federation without `secure`.
            max_epsilon, max_delta: refuse one without this much `privacy`.
                With `max_epsilon` alone, `max_delta` is 1e-5.

        Raises:
            InvalidArgument: an argument, or the shared tensors differ from the
                federation's.
            FailedPrecondition: the federation is refused.
        """
        if max_delta is None:
            max_delta = 1e-5
        elif max_epsilon is None:
            max_epsilon = math.inf
        for key, value in [("weight", weight), ("max_delta", max_delta),
                           ("max_epsilon", max_epsilon or 0)]:
            if isinstance(value, (str, bytes)) or math.isnan(_number(value)):
                raise _invalid(f"{key} must be a number, not {value!r}")
        shared = SiteModel(model, local)
        return Site(shared, _core.Site(
            self._target, str(name), shared.accept, weight, require_secure,
            max_epsilon, max_delta))

    def watch(self) -> Iterator[Report]:
        """Yields a report now, then on each change or after 5 s, to the end."""
        for report in _reports(self._core):
            self._watched = report._evaluation()[0]
            yield report
        self._watched = 0

    def describe(self) -> Report:
        """Returns the current progress."""
        return next(_reports(self._core))

    def wait(self, timeout: float | None = None) -> Report:
        """Waits until the rounds are done or the privacy budget is spent.

        Prints aborted rounds and the report's warnings to stderr.

        Raises:
            DeadlineExceeded: `timeout` seconds have passed, or up to 2 more
                outside the main thread. The federation continues.
            FailedPrecondition: it spent privacy budget and learned nothing.
        """
        core = self._core if timeout is None else _core.Federation(
            self._target, _milliseconds(timeout, "timeout"))
        end = time.monotonic() + (math.inf if timeout is None else timeout)
        last = None
        with contextlib.suppress(Cancelled):  # by the timeout
            for report in _reports(core):
                _warn_of_changes(last, report)
                last = report
                if time.monotonic() >= end:
                    break
        if last is None or last.state not in _FINISHED:
            raise DeadlineExceeded(
                f"the federation has not finished after {timeout} s; " + (
                    f"it is {last.state} after {last.rounds} rounds, with "
                    f"{last.sites} sites" if last else "there is no response"),
                action="federation wait", hint="call wait again, or see "
                f"`paramo federation describe {self._target[0]}`")
        if noise := last.warnings.get("only_noise"):
            raise FailedPrecondition(noise, action="federation wait",
                                     hint="see describe().warnings")
        return last

    def weights(self, round: int | None = None) -> Arrays:
        """Returns the global model's tensors by name.

        They are float32, except for integer, bool and float64 buffers and
        float64 frozen parameters. A tied tensor has only its first name.

        Args:
            round: one of `Report.kept_rounds`. The default is the last round.

        Raises:
            InvalidArgument: the model of that round is not kept.
        """
        packing, values = self._fetch(round)
        return packing.unpack(values.copy())

    def load(self, model: Any, round: int | None = None) -> None:
        """Copies `weights(round)` into `model`, or raises InvalidArgument."""
        load_into(model, *self._fetch(round))

    def delete(self) -> None:
        """Deletes the model and stops the sites. The spent budget stays."""
        self._core.delete()

    def _fetch(self, round: int | None) -> tuple[Packing, Floats]:
        if round is not None and not _is_round(round):
            raise InvalidArgument(f"{round!r} is not the number of a round")
        fetched, layout, description, values = self._core.model(round)
        if round is None and 0 < self._watched < fetched:
            warn(f"this is the model of round {fetched}, but the last metrics "
                 f"from watch() are of round {self._watched}; call "
                 f"weights(round={self._watched}) for the model they measured")
            self._watched = 0
        return Packing(layout, description), np.frombuffer(values, np.float32)


class Site:
    """A participant, made by `Federation.join`. It is a context manager.

    Attributes:
        round: the number of the current round, from 1.
        global_weights: the shared tensors as last received, by name.
        settings: what the owner has set for this round with `site_settings`.
    """

    def __init__(self, shared: SiteModel, core: _core.Site) -> None:
        self.round = 0
        self.global_weights: Arrays = {}
        self.settings: dict[str, Any] = {}
        self._shared = shared
        self._core: _core.Site | None = core
        self._lock = threading.Lock()
        self._submitted = False
        self._anchors: list[tuple[Any, Any]] = []

    def run(self, train: Callable[[], object],
            evaluate: Callable[[], Mapping[str, float]] | None = None,
            fine_tune: Callable[[], object] | None = None) -> None:
        """Takes part to the end, then leaves with the final model loaded.

        Args:
            train: trains the model in place for one round.
            evaluate: returns up to 16 metrics of the model on local data.
            fine_tune: personalises the model before each evaluation and at
                the end. Its changes are never sent.
        """
        with self:
            while (task := self.poll()) != "finished":
                if task == "train":
                    train()
                    self.submit()
                elif task == "evaluate":
                    self.report(self._evaluate(evaluate, fine_tune)
                                if evaluate else {})
        if fine_tune:
            fine_tune()

    def proximal(self, mu: float) -> Any:
        """Returns FedProx's mu / 2 * |w - global|^2, to add to a PyTorch loss.

        With NumPy, add `mu * (w - site.global_weights[name])` to the gradient.
        """
        if not self._anchors:
            self._anchors = [
                (tensor, tensor.new_tensor(self.global_weights[name])
                 if hasattr(tensor, "detach") else self.global_weights[name])
                for name, tensor in self._shared.state.select(
                    floating=True).tensors().items()
                if getattr(tensor, "requires_grad", True)]
        return mu / 2 * sum(((tensor - anchor) ** 2).sum()
                            for tensor, anchor in self._anchors)

    def poll(self, wait: float = 5.0) -> str | None:
        """Waits up to `wait` seconds, at most 5, for a task; call it in a loop.

        Loads the global model and returns "train", "evaluate" or "finished".
        Returns None after the wait, or after a step of secure aggregation. A
        task without a response by the next call is declined.

        Raises:
            AlreadyExists: another process has taken this site's name.
        """
        with self._lock:
            kind, number, model, settings = self._open().poll(
                int(min(wait, 5) * 1000))
        if kind:
            self.round = number
            self.global_weights = self._shared.load(
                np.frombuffer(model, np.float32))
            if kind != 3:
                self.settings = _parse_settings(settings)
            self._anchors = []
        return (None, "train", "evaluate", "finished")[kind]

    def submit(self) -> bool:
        """Responds to "train". Returns whether the update was accepted."""
        update = self._shared.update()
        if not self._submitted and not update.any():
            warn("training did not change the model that was given to join; "
                 "update it in place, as in `w -= step`")
        self._submitted = True
        with self._lock:
            return self._open().submit(update)

    def report(self, metrics: Mapping[str, float]) -> bool:
        """Responds to "evaluate". Returns whether the metrics were accepted.

        A value that is not one finite number, or follows the first 16, is
        ignored, with a warning here and for the owner.
        """
        if not isinstance(metrics, Mapping):
            raise InvalidArgument("metrics must be a dict such as "
                                  f"{{'accuracy': 0.9}}, not {metrics!r}")
        values = {str(name): _number(value) for name, value in metrics.items()}
        # The coordinator would keep the first ones in alphabetical order.
        finite = [name for name in values if math.isfinite(values[name])]
        values.update(dict.fromkeys(finite[_METRICS_MAX:], math.inf))
        with self._lock:
            return self._open().report(values)

    def close(self) -> None:
        """Leaves the federation, so that no round waits for this site."""
        core, self._core = self._core, None
        with self._lock:
            if core is not None:
                core.leave()

    def __enter__(self) -> Site:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _open(self) -> _core.Site:
        if (core := self._core) is None:
            raise FailedPrecondition("this site has left its federation")
        return core

    def _evaluate(
            self, evaluate: Callable[[], Mapping[str, float]],
            fine_tune: Callable[[], object] | None) -> Mapping[str, float]:
        local = self._shared.copy_local() if fine_tune else {}
        if fine_tune:
            fine_tune()
        metrics: object = evaluate()
        self._shared.restore(local)
        if isinstance(metrics, Mapping):
            return metrics
        warn("evaluate must return a dict such as {'accuracy': 0.9}, not "
             f"{type(metrics).__name__}")
        return {"(not a dict)": math.nan}


def _reports(core: _core.Federation) -> Iterator[Report]:
    version = 0
    while True:
        version, *fields, history, warnings, kept = core.describe(version)
        report = Report._make([*fields, [
            RoundReport._make([*counts, {
                name: Metric(*values) for name, values in metrics.items()}])
            for *counts, metrics in history]])
        report.warnings, report.kept_rounds = warnings, kept
        yield report
        if report.state in _FINISHED:
            return


def _warn_of_changes(last: Report | None, report: Report) -> None:
    if report.aborted > (last.aborted if last else 0):
        for error in [one.error for one in report.history if one.error][-1:]:
            warn(f"a round was aborted: {error}")
    for cause, text in report.warnings.items():
        if not last or last.warnings.get(cause) != text:
            warn(text)


def _milliseconds(seconds: Any, name: str) -> int:
    if not isinstance(seconds, numbers.Real) or not float(seconds) > 0:
        raise _invalid(f"{name} must be positive seconds, not {seconds!r}")
    return max(1, round(min(float(seconds), 1e9) * 1000))


def _invalid(message: str) -> InvalidArgument:
    return InvalidArgument(message, action="federation request",
                           hint="see docs/strategies/federated.md")


def _number(value: Any) -> float:
    try:
        return float(value)
    except (TypeError, ValueError, RuntimeError, OverflowError):
        return math.nan


def _parse_settings(text: str) -> dict[str, Any]:
    try:
        return dict(json.loads(text or "{}"))
    except (TypeError, ValueError):  # a C++ owner may send any text
        return {"text": text}


def _is_round(value: Any) -> bool:
    return isinstance(value, (int, np.integer)) and 0 <= int(value) < 2**63


def _schedule(site_settings: Mapping[Any, Any]) -> dict[int, str]:
    if isinstance(site_settings, Mapping):
        if all(str(key).isdecimal() and isinstance(one, Mapping)
               for key, one in site_settings.items()):
            site_settings = {int(key): one
                             for key, one in site_settings.items()}
        elif any(isinstance(key, str) for key in site_settings):
            site_settings = {0: site_settings}
        if all(_is_round(key) and isinstance(one, Mapping)
               and all(isinstance(name, str) for name in one)
               for key, one in site_settings.items()):
            return {int(key): json.dumps(dict(one), default=_plain_setting)
                    for key, one in site_settings.items()}
    raise InvalidArgument(
        "site_settings must be a dict such as {'lr': 0.1}, or such dicts by "
        f"round, as in {{1: {{'lr': 0.1}}}}, not {site_settings!r}")


def _plain_setting(value: object) -> object:
    if isinstance(value, np.generic):
        return value.item()
    raise InvalidArgument(
        f"a setting must be a number, string or dict, not {value!r}")
