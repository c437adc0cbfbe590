"""The public interface for serving a model."""

from __future__ import annotations

import contextlib
import functools
import logging
import numbers
import threading
import time
import warnings
import weakref
from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch import jit, nn

from paramo.calls.arguments import _milliseconds
from paramo.calls.awaitable import CallThreads
from paramo.cluster import Cluster
from paramo.default_cluster import default_cluster
from paramo.errors import NotFound
from paramo.internal import Link
from paramo.snapshot import Location
from paramo.torch.model.parts import Parts
from paramo.torch.registry import registry
from paramo.torch.serving import calls
from paramo.torch.serving import checkpoint as checkpoints
from paramo.torch.serving.binding import Binding
from paramo.torch.serving.dense import DenseValues
from paramo.torch.serving.export import DensePart
from paramo.torch.serving.follower import Connection, Follower, PinningLock
from paramo.torch.serving.live import LiveSource, restore_locally
from paramo.torch.serving.killed import refuse_killed
from paramo.torch.serving.published import PublishedSource
from paramo.torch.serving.request import Request
from paramo.torch.serving.source import Source, T, refusal
from paramo.torch.serving.tables import serve_tables
from paramo.versions import Reference, Version

_FOLLOW_SECONDS = 1.0


def attach(
    model: nn.Module,
    name: str = "dense",
    cluster: Cluster | None = None,
    *,
    version: Any = None,
    store: Location | None = None,
    replicas: Any = None,
    strict: bool = True,
    prefix: str = "",
    unknown: str = "initial",
    deadline: float | None = None,
    lazy: bool = False,
    refresh_every: float | None = None,
    snapshot: tuple[str, Location] | None = None,
    checkpoint: Any = None,
) -> Attached:
    """Makes `model` predict with a version, the live model or a checkpoint.

    It needs only the reader role. The model may be on the meta device, and is
    put in evaluation mode and frozen. Any thread may then call it, and each
    call uses one version. Without `version`, `store` or `replicas`, tables read
    the cluster's current rows, and dense values are those of the last refresh.

    Parts that have buffers but no `reset_parameters` cannot be on the meta
    device. A version's buffers must have the model's shapes. An id beyond the
    size of an `nn.Embedding` raises IndexError; with `unknown="zeros"` it gives
    zeros, which count in a bag's mean. Serving processes cannot list rows, so
    `state_dict` and `copy.deepcopy` of a table need the live model or a
    snapshot. Refreshes keep a version loaded if `refresh_every` is well below
    the serving processes' `--grace`.

    Args:
        name: as given to `distribute`.
        cluster: by default, a connection to $PARAMO_ADDRESS, if one is needed.
        version: a number or a `Version`, or an alias to follow. The default is
            the alias of `replicas`, or "production" with only a `store`.
        store: the URL of the versions; by default, the cluster names it.
        replicas: the addresses of serving processes, or a `Replicas`. Without
            them, a private local process serves the version until `close`.
        strict: False ignores stored parameters that the model lacks, and
            accepts tables of another size. The larger size limits the ids.
        prefix: the path of `model` within the trained module.
        unknown: what an id without a stored row gives: its "initial" value as
            in training, "zeros", or an "error", which is KeyError.
        deadline: seconds for all lookups of one call, at most 600. By default,
            each round trip has the connection's deadline.
        lazy: connects at the first call instead, so that the process may fork.
        refresh_every: seconds between refreshes by a background thread. The
            default is 1 for versions; the live model has no thread by default.
        snapshot: the name and the URL of a snapshot to read instead of a
            cluster. A private local server then holds the model's tables,
            under $TMPDIR, until the model is deleted.
        checkpoint: the program's own checkpoint to read instead, in the same
            way and whatever `name` is. It is a state dict, which may be nested
            in others, or the path of a file or directory that `torch.save`,
            safetensors or `torch.distributed.checkpoint` has written.

    Raises:
        NotFound: there is no such model or version, or it lacks a part.
        InvalidArgument: the model has other names or shapes. It is unchanged.
    """
    if refresh_every is not None and not refresh_every > 0:
        raise refusal(f"refresh_every is {refresh_every!r}", "pass seconds")
    if unknown not in ("initial", "zeros", "error"):
        raise refusal(
            f"unknown is {unknown!r}", 'use "initial", "zeros" or "error"'
        )
    if deadline is not None:
        _milliseconds(deadline, "deadline")
    is_published = any(x is not None for x in (version, store, replicas))
    if snapshot is not None and (
        cluster is not None
        or is_published
        or not (isinstance(snapshot, tuple | list) and len(snapshot) == 2)
    ):
        raise refusal(
            "snapshot= needs a name and a URL, and no cluster or version",
            'pass snapshot=("NAME", "s3://bucket/path")',
        )
    if checkpoint is not None and (is_published or snapshot is not None):
        raise refusal(
            "checkpoint= takes no version and no snapshot", "pass only one"
        )
    if any(isinstance(x, jit.ScriptModule) for x in model.modules()):
        raise refusal(  # its code would bypass `Redirection`
            "the model has a scripted or traced module",
            "attach the plain model, without torch.jit",
        )
    parts = Parts(model)
    if any(rows.owner() for rows in parts.tables.values()):
        raise refusal("an optimizer trains this model", "attach a new instance")
    if is_published:
        refresh_every = refresh_every or _FOLLOW_SECONDS
        open_source = functools.partial(
            _open_versions, name, cluster, _reference(version), store, replicas
        )
    elif checkpoint is not None:
        open_source = functools.partial(
            _open_checkpoint, model, checkpoint, prefix, strict
        )
        prefix = ""
    else:
        open_source = functools.partial(
            _open_live, name, cluster, snapshot, refresh_every is not None
        )
    bind = functools.partial(Binding, model, strict=strict, prefix=prefix)
    attached = Attached(
        model, open_source, bind, unknown, deadline, refresh_every
    )
    if not lazy:
        attached._follower.start()
    calls.guard(model, attached._follower, attached)
    model.eval().requires_grad_(False)
    return attached


class Attached:
    """Keeps a model up to date; made by `attach`. Any thread may use it.

    Attributes:
        lock: its holder keeps one version. Prefer `pin`, which lets several
            threads predict at once.
    """

    def __init__(
        self,
        model: nn.Module,
        open_source: Callable[[], Source],
        bind: Callable[[Cluster], Binding],
        unknown: str,
        deadline: float | None,
        every: float | None,
    ) -> None:
        self._model = model
        self._open_source = open_source
        self._bind = bind
        self._every = every
        self._source: Source | None = None
        self._timer: threading.Thread | None = None
        self._closed = threading.Event()
        self._follower = Follower(self._connect, unknown, deadline)
        self._threads = CallThreads()
        self.lock: Any = PinningLock(self._follower)

    @property
    def version(self) -> int | None:
        """The number of the version in use, or None for the live model."""
        return self._follower.weights().view.number

    @property
    def problem(self) -> str | None:
        """Why the last refresh failed, or None. Report it in health checks."""
        return self._follower.problem

    @contextlib.contextmanager
    def pin(self, deadline: float | None = None) -> Iterator[int | None]:
        """Keeps one version for several calls, and yields its number.

        Lookups in the block share round trips. The block may await, and may
        last for any time; other requests follow new versions meanwhile.

        Args:
            deadline: seconds for all lookups and searches in the block.

        Raises:
            FailedPrecondition: the version was rolled back to one that does not
                fit the model. Calls of the model raise it too.
        """
        request = None
        try:
            with self._request(_end(deadline)) as request:
                yield request.weights.view.number
        except NotFound:
            if request:
                self._follower.recover(request)
            raise

    async def call_async(
        self,
        function: Callable[..., T],
        *args: Any,
        deadline: float | None = None,
        **kwargs: Any,
    ) -> T:
        """Awaits `function(*args, **kwargs)`, which runs in another thread.

        The function may be the model, a part, a table's `topk`, or any code
        that uses them. It uses one version, which is that of the caller's `pin`
        if there is one. It runs under `torch.no_grad`.

        Args:
            deadline: seconds for the whole call; by default, those of the `pin`
                or of `attach`.

        Raises:
            DeadlineExceeded: at the deadline, even if the function hangs.
        """
        outer = self._follower.request()
        end = _end(deadline)
        if outer and outer.end:
            end = min(end or outer.end, outer.end)
        end = end or _end(self._follower.deadline)
        call = functools.partial(
            calls.in_request, self._follower, function, args, kwargs, end
        )
        result: T = await self._threads.run(torch.no_grad()(call), end)
        return result

    def refresh(self) -> None:
        """Switches to the present version, or to the live model's last step.

        Requests in progress keep their version, and it does not wait for them.
        After an error, the model has its earlier version.

        For the live model, it repeats its read until the dense layers are from
        one step. If steps overlap every read for 3 s, it warns and takes the
        last read. After a restore, reset, adaptation or rename, the first call
        that misses a table refreshes and runs again. It raises NotFound instead
        inside `pin`, or if its inputs may have changed; the next call succeeds.
        """
        self._follower.refresh()

    def dense_part(self, *inputs: Any) -> DensePart:
        """Returns a copy for `torch.export` that takes rows as inputs.

        Args:
            inputs: example arguments of the model, which show its lookups.
        """
        return DensePart(
            self._model,
            self._request,
            self._follower.copies_for_deepcopy,
            inputs,
        )

    def close(self) -> None:
        """Stops refreshing, and stops a private serving process.

        Unless it used such a process, the model stays usable.
        """
        self._closed.set()
        if self._timer:
            self._timer.join()
        if self._source:
            self._source.close()

    def __enter__(self) -> Attached:
        return self

    def __exit__(self, *error: Any) -> None:
        self.close()

    @contextlib.contextmanager
    def _request(self, end: float | None = None) -> Iterator[Request]:
        request = self._follower.open(end)
        succeeded = False
        try:
            yield request
            succeeded = True
        finally:
            self._follower.finish(request, succeeded)

    def _connect(self) -> Connection:
        source = self._open_source()
        try:
            binding = self._bind(source.cluster)
            weights = source.read(lambda view: binding.load(view, None))
            binding.convert(weights)
        except BaseException:
            source.close()
            raise
        calls.close_earlier(self._model, self)
        dense = DenseValues(
            self._model, weights, source.is_fixed, self._follower.attributes
        )
        self._model.requires_grad_(False)
        binding.serve(weights, self._follower.weights)
        serve_tables(self._model, binding, weights, self._follower)
        self._source = source
        if self._every is not None:
            self._timer = threading.Thread(
                target=_repeat,
                args=(
                    weakref.WeakMethod(self._tick),
                    self._every,
                    self._closed,
                ),
                name="paramo-refresh",
                daemon=True,
            )
            self._timer.start()
        return Connection(source, binding, dense)

    def _tick(self) -> None:
        try:
            self._follower.refresh(is_periodic=True)
        except Exception as error:
            if self._source and self._source.closed:
                self._closed.set()
                return
            name = self._follower.weights().view.manifest.name
            message = f"refreshing {name!r} failed: {error}"
            try:
                warnings.warn(message, RuntimeWarning, stacklevel=1)
            except Exception:  # the program has made warnings errors
                logging.getLogger("paramo").warning(message)


def _end(deadline: float | None) -> float | None:
    if deadline is None:
        return None
    _milliseconds(deadline, "deadline")
    return time.monotonic() + deadline


def _repeat(
    tick: weakref.WeakMethod[Any], every: float, closed: threading.Event
) -> None:
    """Ends when the model is closed or deleted."""
    while not closed.wait(every) and (method := tick()):
        method()
        del method


def _reference(version: Any) -> Reference | None:
    if isinstance(version, str) and version.isdecimal():
        version = int(version)
    if version is None or isinstance(version, str | Version):
        return version
    if (
        not isinstance(version, numbers.Integral)
        or not 0 < int(version) < 2**63
    ):
        raise refusal(f"version is {version!r}", "pass its number or an alias")
    return int(version)


def _open_versions(
    name: str,
    cluster: Cluster | None,
    version: Reference | None,
    store: Location | None,
    replicas: Any,
) -> Source:
    if replicas is None and version is None:
        version = "production"
    if store is None and (replicas is None or isinstance(version, str)):
        cluster = cluster or default_cluster()
        name = _with_default(name, cluster)
        store = cluster.models.versions(name).store
    return PublishedSource(name, version, store, replicas)


def _open_live(
    name: str,
    cluster: Cluster | None,
    snapshot: tuple[str, Location] | None,
    follows: bool,
) -> Source:
    if snapshot is not None:
        cluster = restore_locally(name, *snapshot)
    cluster = cluster or default_cluster()
    for saver in registry(cluster).savers:
        saver.save_for_attach(name)
    name = _with_default(name, cluster)
    if snapshot is None:
        refuse_killed(cluster, name, follows=follows)
    return LiveSource(cluster, name, is_fixed=snapshot is not None)


def _open_checkpoint(*arguments: Any) -> Source:
    cluster = checkpoints.load_locally(*arguments)
    return LiveSource(cluster, checkpoints.MODEL, is_fixed=True)


def _with_default(name: str, cluster: Cluster) -> str:
    return Link(cluster).within_prefix(name) if name == "dense" else name
