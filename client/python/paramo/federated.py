"""Federated learning for PyTorch and NumPy models (docs/federated.md).

A model is a `torch.nn.Module`, an array, or a list or dict of arrays. Paramo
changes it in place. Integer buffers of a module are not shared.
"""

from __future__ import annotations

import json
import os
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import numpy as np

from paramo import _core
from paramo.cluster import _note_connection
from paramo.errors import FailedPrecondition, InvalidArgument
from paramo.federated_model import Floats, SharedModel, assign, unflatten
from paramo.group import _milliseconds
from paramo.local import LocalCluster
from paramo.partitions import dirichlet_partition, shard_partition

__all__ = ["Federation", "Metric", "Report", "RoundReport", "Site",
           "dirichlet_partition", "shard_partition"]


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


class Report(NamedTuple):
    """The progress of a federation.

    Attributes:
        state: "waiting", "running", "done" or "budget_spent".
        rounds, aborted: numbers of applied and of aborted rounds.
        sites: number of connected sites.
        epsilon: the spent privacy budget; None without `privacy`.
        rejected: numbers of rejected contributions, by cause.
        history: the last 256 rounds.
    """

    state: str
    rounds: int
    aborted: int
    sites: int
    epsilon: float | None
    rejected: dict[str, int]
    history: list[RoundReport]

    @property
    def metrics(self) -> dict[str, Metric]:
        """The result of the latest evaluation."""
        return next((one.metrics for one in self.history[::-1] if one.metrics),
                    {})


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

    def create(self, model: Any, *, local: str | Iterable[str] = (),
               **settings: Any) -> Federation:
        """Creates the federation with `model` as its start, and returns self.

        An existing federation keeps its model and progress. Only `rounds` and
        `deadline` can be changed this way.

        Args:
            local: names or glob patterns of tensors or submodules that stay at
                the sites.
            settings: `sites`, `rounds` and the other keys of docs/federated.md.
                `deadline` is in seconds.

        Raises:
            InvalidArgument: a setting, an unsound combination, or the model.
            AlreadyExists: it exists with other settings or other tensors.
        """
        shared = SharedModel(model, local)
        settings = {key: value for key, value in settings.items()
                    if value is not None}
        _check_batch_norm(shared, settings)
        if not isinstance(deadline := settings.get("deadline", ""), str):
            settings["deadline"] = f"{_milliseconds(deadline, 'deadline')}ms"
        self._core.create(json.dumps(settings, default=_plain_setting),
                          shared.layout, shared.read())
        return self

    def join(self, model: Any, name: str = "", *, weight: float = 1,
             local: str | Iterable[str] = (), require_secure: bool = False,
             max_epsilon: float | None = None, max_delta: float = 1e-5) -> Site:
        """Joins as a site, waiting up to the timeout for `create`.

        Args:
            name: unique among the sites. A site certificate overrides it.
            weight: usually the number of training examples.
            local: as given to `create`.
            require_secure: refuse a federation without `secure`.
            max_epsilon, max_delta: refuse one without this much `privacy`.

        Raises:
            InvalidArgument: the shared tensors differ from the federation's.
            FailedPrecondition: the federation is refused.
        """
        shared = SharedModel(model, local)
        return Site(shared, _core.Site(
            self._target, str(name), shared.layout, weight, require_secure,
            max_epsilon, max_delta))

    def watch(self) -> Iterator[Report]:
        """Yields a report now, then on each change or after 5 s, to the end."""
        version = 0
        while True:
            version, *fields, history = self._core.describe(version)
            report = Report._make([*fields, [
                RoundReport._make([*counts, {
                    name: Metric(*values) for name, values in metrics.items()}])
                for *counts, metrics in history]])
            yield report
            if report.state in ("done", "budget_spent"):
                return

    def describe(self) -> Report:
        """Returns the current progress."""
        return next(self.watch())

    def wait(self) -> Report:
        """Waits until the rounds are done or the privacy budget is spent."""
        last = self.describe()
        for report in self.watch():
            if report.aborted > last.aborted and report.history[-1].error:
                _warn(f"a round was aborted: {report.history[-1].error}")
            last = report
        return last

    def weights(self) -> dict[str, Floats]:
        """Returns the global model's tensors by name."""
        layout, values = self._core.model()
        return unflatten(layout, np.frombuffer(values, np.float32).copy())

    def load(self, model: Any) -> None:
        """Copies the global tensors into `model`, or raises InvalidArgument."""
        assign(model, self.weights())

    def delete(self) -> None:
        """Deletes the model and stops the sites. The spent budget stays."""
        self._core.delete()


class Site:
    """A participant, made by `Federation.join`. It is a context manager.

    Attributes:
        round: the number of the current round, from 1.
        global_weights: the shared tensors as last received, by name.
    """

    def __init__(self, shared: SharedModel, core: _core.Site) -> None:
        self.round = 0
        self.global_weights: dict[str, Floats] = {}
        self._shared = shared
        self._core: _core.Site | None = core
        self._lock = threading.Lock()
        self._start = shared.read()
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
                for name, tensor in self._shared.tensors().items()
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
            kind, number, model = self._open().poll(int(min(wait, 5) * 1000))
        if kind:
            self.round = number
            self._start = self._shared.load(np.frombuffer(model, np.float32))
            self.global_weights = unflatten(self._shared.layout, self._start)
            self._anchors = []
        return (None, "train", "evaluate", "finished")[kind]

    def submit(self) -> bool:
        """Responds to "train". Returns whether the update was accepted."""
        update = self._shared.read()
        update -= self._start
        if not self._submitted and not update.any():
            _warn("training did not change the model that was given to join; "
                  "update it in place, as in `w -= step`")
        self._submitted = True
        with self._lock:
            return self._open().submit(update)

    def report(self, metrics: Mapping[str, float]) -> bool:
        """Responds to "evaluate". Returns whether the metrics were accepted."""
        if not isinstance(metrics, Mapping):
            raise InvalidArgument("metrics must be a dict such as "
                                  f"{{'accuracy': 0.9}}, not {metrics!r}")
        values = {str(name): float(value) for name, value in metrics.items()}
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
        if fine_tune is None:
            return evaluate()
        local = self._shared.copy_local()
        fine_tune()
        metrics = evaluate()
        assign(self._shared.model, local)
        return metrics


def _warn(text: str) -> None:
    print("paramo:", text, file=sys.stderr)


def _plain_setting(value: object) -> object:
    if isinstance(value, np.generic):
        return value.item()
    raise InvalidArgument(
        f"a setting must be a number, string or dict, not {value!r}")


def _check_batch_norm(shared: SharedModel, settings: Mapping[str, Any]) -> None:
    averaging = {"rule": "sgd", "lr": 1}
    server = settings.get("server")
    averages = not isinstance(server, dict) or averaging | server == averaging
    if (averages and "privacy" not in settings
            and settings.get("reducer") != "centred_clipping"):
        return
    for name in shared.shapes:
        if name.endswith("running_var"):
            raise InvalidArgument(
                f"{name} could become negative under privacy noise, a server "
                "optimizer or centred clipping",
                hint="pass local='*running_*' to create and join, or use "
                "GroupNorm")
