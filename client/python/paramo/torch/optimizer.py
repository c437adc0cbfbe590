"""An optimizer whose updates run on the servers."""

from __future__ import annotations

import re
import weakref
from collections.abc import Iterable, Iterator
from typing import Any, TypeVar

import torch
from torch import Tensor, nn

from paramo import _core
from paramo.cluster import Cluster
from paramo.job import Job
from paramo.rules import Sync
from paramo.torch import callers, checkpoint, peers, translate, wrapped
from paramo.torch.layout import Layout
from paramo.torch.messages import (
    RESET_MOMENTS,
    check_existing,
    invalid,
    warn,
    warn_resumed,
)
from paramo.torch.naming import Naming
from paramo.torch.parameter import RemoteParameter
from paramo.torch.placeholder import unchecked
from paramo.torch.prefetcher import (
    KEYS_HINT,
    KeysOf,
    PrefetchedLoader,
    Prefetcher,
)
from paramo.torch.registry import default_cluster, live_modules, registry
from paramo.torch.rows import Rows, all_rows, by_handle
from paramo.torch.steps import Steps
from paramo.torch.translate import Group

T = TypeVar("T")


class DistributedOptimizer(torch.optim.Optimizer):
    """Pushes all gradients and pulls the parameters in one call at `step`.

    With `sync`, all workers start from the values of rank 0, which is $RANK if
    $WORLD_SIZE is the number of workers.

    Args:
        optimizer: supplies the rule, the moments and the shared `param_groups`.
        cluster: by default, a connection to $PARAMO_ADDRESS.
        sync: joins a job with this policy. Without it, steps belong to the
            enclosing `cluster.job`, if there is one.
        name: of the job and the tensors. A connection's open optimizers are
            called "dense", "dense-2" and so on by default.
        workers, timeout: as for `Cluster.job`.
        existing: "resume" or "reset" weights that the cluster already has. The
            default resumes with a warning.
        compress: "topk:RATIO" or "sign", for dense gradients. `state_dict`
            then includes this worker's residuals.
        model: matches parameters by their names in it, instead of by position.
        options: `durability` and `codec`, as for `Cluster.dense`.

    Raises:
        InvalidArgument: the servers have no rule for the optimizer.
        SchemaMismatch: existing weights have another shape or rule.
    """

    def __init__(self, optimizer: torch.optim.Optimizer,
                 cluster: Cluster | None = None, *, sync: Sync | None = None,
                 name: str | None = None, workers: int = 1,
                 timeout: float = 1800.0, existing: str | None = None,
                 compress: str | None = None, model: nn.Module | None = None,
                 **options: Any) -> None:
        check_existing(existing)
        if compress not in (None, "none"):
            _core.PushCompressor(str(compress), 0)  # raises before joining
            options["compress"] = compress
        for group in optimizer.param_groups:
            translate.rule_of(optimizer, group)
        super().__init__(optimizer.param_groups, optimizer.defaults)
        self.param_groups = optimizer.param_groups
        self.optimizer = optimizer
        self._cluster = cluster or default_cluster()
        self._registry = registry(self._cluster)
        self.name = name or self._registry.unused_name("dense")
        self._registry.names.add(self.name)
        self._existing, self._options = existing, options
        self._dense: dict[Tensor, RemoteParameter] = {}
        self._adopted: list[Rows] = []  # not given to any optimizer by the user
        self._averaged = self._buffers_checked = False
        self._job: Job | None = None
        self._steps = Steps(self._cluster)
        self._naming = Naming(self._cluster, self.name, model)
        self._reasons: dict[Tensor, str] = {}  # why embeddings are dense
        self._registry.optimizers.append(weakref.ref(self))
        try:
            if sync is not None:
                self._join(sync, workers, timeout)
            elif workers != 1 and not peers.shared_job(self._cluster):
                raise invalid(f"workers is {workers}, but there is no sync=",
                              "add sync=paramo.BSP(), or omit workers=")
            self._start()
        except BaseException as error:
            self.__exit__(type(error), error, None)
            raise

    @property
    def job(self) -> Job | None:
        """The job that the steps belong to, for `timed` and `measure`."""
        return self._cluster._job

    @property
    def state(self) -> Any:
        """Empty; `state_dict` returns the moments."""
        if callers.program_uses_attribute():
            self._warn_of_state()
        return vars(self)["state"]

    @state.setter
    def state(self, value: Any) -> None:
        if callers.program_uses_attribute():
            self._warn_of_state()
        vars(self)["state"] = value

    def step(self, closure: Any = None, examples: int = 1, *,
             loss: Tensor | float | None = None) -> Any:
        """Applies the gradients, which are a mean over `examples` examples.

        Returns the closure's result, or the push's `Ack` without a closure. A
        number as the first argument is taken as `examples`. In a job, `loss`
        or the closure's result is shown on the dashboard.
        """
        if closure is not None and not callable(closure):
            closure, examples = None, closure
        with torch.enable_grad():
            result = closure() if closure else None
        if loss is None and (isinstance(result, float) or (
                isinstance(result, Tensor) and result.numel() == 1)):
            loss = result
        self._steps.catch_up()
        self._bind_tables()
        self._upload_changes()
        self._warn_of_differences()
        parts = [part for rows, group in self._tables().items()
                 for part in rows.push_parts(self.optimizer, group)]
        for group in self.param_groups:
            rule = translate.rule_of(self.optimizer, group)
            for parameter in group["params"]:
                if remote := self._dense.get(parameter):
                    parts += remote.push_parts(rule, group)
        if job := self._cluster._job:
            job._examples = examples
        ack = self._steps.send(parts, list(self._dense.values()), loss)
        for rows in self._adopted:  # the program may never zero them
            rows.gradient.mark_sent()
        # A scheduler of the wrapped optimizer checks that it has stepped.
        vars(self.optimizer)["_opt_called"] = True
        return result if closure else ack

    def prefetch(self, loader: Iterable[T], *, staleness: int = 0,
                 keys: KeysOf | None = None) -> PrefetchedLoader[T]:
        """Wraps a loader, so that each step pulls the next batch's rows.

        Args:
            staleness: with 0, results are the same as without prefetching, and
                a step waits for the servers once. With k, `step` does not wait
                for its own response: rows and dense parameters may lack the
                last k steps, and it returns the `Ack` of an earlier step.
            keys: returns `{embedding module: its input}` for a batch, or a list
                of inputs for a module that is called repeatedly. It is needed
                if an input is not a tensor of the batch, or a slice of one.

        Raises:
            InvalidArgument: `staleness` is not an integer from 0 to 16.
        """
        if not isinstance(staleness, int) or not 0 <= staleness <= 16:
            raise invalid(f"staleness is {staleness!r}",
                          "pass a number of steps from 0 to 16")
        if keys is not None and not callable(keys):
            raise invalid(f"keys is a {type(keys).__name__}", KEYS_HINT)
        return PrefetchedLoader(loader, lambda: Prefetcher(
            self._cluster, self._steps, loader, staleness, keys).run())

    def zero_grad(self, set_to_none: bool = True) -> None:
        self._steps.catch_up()
        with unchecked():
            self.optimizer.zero_grad(set_to_none)
        self._clear_adopted()

    def average_gradients(self, examples: int = 1) -> None:
        """Replaces the gradients with their mean over a BSP job's workers.

        All workers call it before they clip or unscale.
        """
        dense = [parameter for _, parameter, _ in self._parameters()]
        tables = {rows.name: rows.gradient for rows in self._tables()}
        ranks = peers.gather(self._cluster, (
            int(examples),
            [None if p.grad is None else p.grad.to_dense() for p in dense],
            {name: gradient.get() for name, gradient in tables.items()}))
        counts = [rank[0] for rank in ranks]
        for index, parameter in enumerate(dense):
            terms = [grads[index].to(parameter.device) * (count / sum(counts))
                     for count, grads, _ in ranks if grads[index] is not None]
            parameter.grad = torch.stack(terms).sum(0) if terms else None
        for name, gradient in tables.items():
            gradient.set_mean([rank[2].get(name) for rank in ranks], counts)
        self._averaged = True

    def broadcast(self, source: nn.Module | Iterable[Tensor]) -> None:
        """Copies tensors, or a module's buffers and frozen parameters, from
        rank 0, or the lowest rank left. All workers call it in one step."""
        if isinstance(source, nn.Module):
            self._buffers_checked = True
            source = [*source.buffers(),
                      *(p for p in source.parameters() if not p.requires_grad)]
        if tensors := [tensor.data for tensor in source]:
            ranks = peers.gather(self._cluster,
                                 (peers.is_first(self._cluster), tensors))
            for index, value in enumerate(max(ranks, key=lambda x: x[0])[1]):
                tensors[index].copy_(value)

    def state_dict(self) -> dict[str, Any]:
        """Returns PyTorch's format, with the moments from the servers."""
        self._steps.drain()
        self._bind_tables()
        saved: dict[str, Any] = {"state": {}, "param_groups": []}
        first = 0
        for group in self.param_groups:
            given = self._given(group)
            for index, parameter in enumerate(given, first):
                if rows := by_handle.get(id(parameter)):
                    state = checkpoint.save_moments(rows)
                elif remote := self._dense.get(parameter):
                    state = remote.moments()
                else:
                    state = self.optimizer.state.get(parameter, {})
                if state:
                    saved["state"][index] = state
            saved["param_groups"].append(
                {**group, "params": list(range(first, first + len(given)))})
            first += len(given)
        if self._adopted:
            saved["tables"] = {rows.name: checkpoint.save_moments(rows)
                               for rows in self._adopted}
        if compressed := self._compressed():
            saved["residuals"] = {
                "rank": peers.rank(self._cluster),
                "values": {index: remote.residual()
                           for index, remote in compressed.items()}}
        return saved

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        """Loads the state of this class or of the wrapped one.

        Raises:
            InvalidArgument: the groups have other sizes.
        """
        saved = state_dict["param_groups"]
        if ([len(group["params"]) for group in saved]
                != [len(self._given(group)) for group in self.param_groups]):
            raise invalid("the saved parameter groups have other sizes",
                          "build the optimizer as it was when it was saved")
        self._steps.drain()
        self._bind_tables()
        peers.before_assign(self._cluster)
        for number, group in enumerate(self.param_groups):
            group.update(saved[number], params=group["params"])
            for at, parameter in enumerate(self._given(group)):
                state = state_dict["state"].get(saved[number]["params"][at], {})
                if rows := by_handle.get(id(parameter)):
                    checkpoint.load_moments(rows, state)
                elif remote := self._dense.get(parameter):
                    remote.assign(state)
                else:
                    self.optimizer.state[parameter] = state
        for rows in self._adopted:
            if rows.name in state_dict.get("tables", ()):
                checkpoint.load_moments(rows, state_dict["tables"][rows.name])
        # If all workers load one checkpoint, its residuals must count once.
        residuals = state_dict.get("residuals", {"rank": None, "values": {}})
        own = peers.rank(self._cluster) in (None, residuals["rank"] or 0)
        for index, remote in self._compressed().items():
            remote.set_residual(residuals["values"].get(index) if own else None)

    def close(self) -> None:
        """Releases the name and leaves the job that `sync` joined."""
        self.__exit__(None, None, None)

    def __repr__(self) -> str:
        """Lists which parameters are tables and which are dense, and why."""
        lines = [f"DistributedOptimizer {self.name!r} of "
                 f"{type(self.optimizer).__name__}"]
        paths = {name: path for path, name in self._naming.tables.items()}
        for rows in self._tables():
            lines.append(f"  table {paths.get(rows.name) or rows.name}: "
                         f"{rows.count or 'any number of'} rows of {rows.dim}")
        for parameter, remote in self._dense.items():
            why = self._reasons.get(parameter)
            lines.append(
                f"  dense {self._naming.paths.get(parameter, remote.name)}: "
                f"{4 * parameter.numel():,} bytes each way per step"
                + (f"; not a table, because {why}" if why else ""))
        return "\n".join(lines)

    def __enter__(self) -> DistributedOptimizer:
        return self

    def __exit__(self, *error: Any) -> None:
        if weakref.ref(self) not in self._registry.optimizers:
            return
        try:
            if error[0] is None and not self._cluster.closed:
                self._cluster._before_write()
        except BaseException as failed:
            error = (type(failed), failed, None)
            raise
        finally:
            self._leave(error)

    def _leave(self, error: tuple[Any, ...]) -> None:
        self._registry.optimizers.remove(weakref.ref(self))
        self._registry.names.discard(self.name)
        unsent = any(rows.gradient.get() for rows in self._adopted)
        self._clear_adopted()
        for rows in self._tables():
            self._release(rows)
        for remote in self._dense.values():
            remote.close()
        for module in self._registry.bags:
            module._attach()
        if self._job is not None:
            self._registry.job_users[self._job] -= 1
            if not self._registry.job_users[self._job]:
                self._job.__exit__(*error)
        if unsent and error[0] is None:
            warn("embedding gradients were discarded; while an optimizer is "
                 "open, only its step() applies them")

    def _join(self, sync: Sync, workers: int, timeout: float) -> None:
        """A connection is in one job at a time, so its optimizers share it."""
        job, users = self._cluster._job, self._registry.job_users
        if (job is None or job not in users
                or (job.sync, job._spec["workers"]) != (sync, workers)):
            job = self._cluster.job(f"{self.name}-job", sync=sync,
                                    workers=workers, timeout=timeout)
            job.__enter__()
        self._job, users[job] = job, users.get(job, 0) + 1

    def _start(self) -> None:
        job = self._cluster._job
        if (job and self._existing == "reset"
                and peers.is_rejoining(self._cluster)):
            self._existing = "resume"
            warn(f"job {job.name!r} is unfinished, so existing="
                 '"reset" resumes it. To start again, stop all workers and '
                 f"call cluster.delete_job({job.name!r})")
        if self._existing == "reset":
            peers.once(self._cluster, self._drop_tensors)
        self._naming.load()
        if self._existing == "resume":
            self._naming.check_complete(
                p for _, p, _ in self._parameters() if p.requires_grad)
        if self._job is not None and not peers.is_rejoining(self._cluster):
            peers.once(self._cluster, self._create_tensors)
            self._naming.load()
        self._open_tensors()
        resumed = any(remote.was_updated() for remote in self._dense.values())
        if resumed and self._existing is None:
            warn_resumed(self.name)
        if self._job is not None:
            self._job.barrier("begin")
            self._share([p for _, p, _ in self._parameters()
                         if not p.requires_grad])
        for remote, values in self._pull(self._dense.values()):
            remote.accept_pull(values)
        self._bind_tables()
        for module in self._registry.bags:
            module._attach()
        for parameter in self._dense if resumed else ():
            self.optimizer.state.pop(parameter, None)
        self._upload_changes()
        self._record_names()
        wrapped.link(self)

    def _create_tensors(self) -> None:
        self._open_tensors()
        self._record_names()

    def _record_names(self) -> None:
        self._naming.record({p: x.name for p, x in self._dense.items()})

    def _share(self, tensors: list[Tensor]) -> None:
        """Gives all workers the same initial values of untrained tensors."""
        if not peers.is_rejoining(self._cluster):
            self.broadcast(tensors)
        elif tensors:
            warn("a worker that rejoins a job keeps its own buffers and frozen "
                 "parameters; load them from a checkpoint or use a fixed seed")

    def _parameters(self) -> Iterator[tuple[str, Tensor, Group]]:
        """Yields the dense parameters with their names in the cluster."""
        return self._naming.list(self.param_groups)

    def _compressed(self) -> dict[int, RemoteParameter]:
        return {index: self._dense[parameter]
                for index, (_, parameter, _) in enumerate(self._parameters())
                if parameter in self._dense and "compress" in self._options}

    def _drop_tensors(self) -> None:
        for table in self._cluster.tables():
            if re.fullmatch(re.escape(self.name) + r"\.\d+\.\d+", table["name"]
                            ) or table["name"] == Layout.table_for(self.name):
                self._cluster.drop(table["name"])

    def _open_tensors(self) -> list[RemoteParameter]:
        """Opens and returns the parameters that have become trainable."""
        new = [(name, p, group) for name, p, group in self._parameters()
               if p not in self._dense and p.numel()
               and (p.requires_grad or p.grad is not None)]
        rates = {table["name"]: table["rule_params"].get("lr")
                 for table in (self._cluster.tables() if new else ())}
        for name, parameter, group in new:
            if isinstance(self.optimizer, torch.optim.SparseAdam):
                raise invalid("SparseAdam holds a local parameter",
                              "use Adam, or paramo.torch.distribute")
            if any(name == other.name for other in self._dense.values()):
                raise invalid("a parameter took the position of another one",
                              "add parameters with add_param_group")
            rule = translate.rule_of(self.optimizer, group)
            if rule.name == "rowwise_adagrad":
                raise invalid("RowWiseAdagrad holds a dense parameter",
                              "give it only embeddings that are tables")
            if rates.get(name):
                rule = translate.with_lr(rule, rates[name])
            self._dense[parameter] = RemoteParameter(
                self._cluster, name, parameter, rule, self._options)
        return [self._dense[parameter] for _, parameter, _ in new]

    def _upload_changes(self) -> None:
        """Uploads modified weights and the wrapped optimizer's state."""
        if new := self._open_tensors():
            self._record_names()
        for remote, values in self._pull(new):
            remote.take_as_base(values)
        changed = []
        for parameter, remote in self._dense.items():
            state = self.optimizer.state.pop(parameter, None)
            if not state or not any(torch.is_tensor(value) and value.any()
                                    for value in state.values()):
                state = None
            if state or remote.modified():
                changed.append((remote, state))
        if changed:
            self._steps.drain()
            peers.before_assign(self._cluster)
        for remote, state in changed:
            remote.assign(state)

    def _pull(self, remotes: Iterable[RemoteParameter]
              ) -> list[tuple[RemoteParameter, Tensor]]:
        pulled = [(remote, remote.buffer()) for remote in remotes]
        if pulled:
            self._cluster._pull([x.pull_part(out) for x, out in pulled], None)
        return pulled

    def _tables(self) -> dict[Rows, Group]:
        return dict.fromkeys(self._adopted, self.param_groups[0]) | {
            rows: group for group in self.param_groups for p in group["params"]
            if (rows := by_handle.get(id(p)))}

    def _bind_tables(self) -> None:
        if self._adopted:  # a failed load into self.optimizer leaves them out
            self._list_adopted()
        for rows, group in self._tables().items():
            if rows.cluster is not self._cluster:
                raise invalid(f"{rows.name} uses another connection",
                              "pass the same cluster to module and optimizer")
            owner = rows.owner()
            if owner is not self and isinstance(owner, DistributedOptimizer):
                owner._release(rows)
            rows.owner = weakref.ref(self)
            rows.existing = rows.existing or self._existing
            rows.bind(self.optimizer, group)
            self.optimizer.state.get(rows.gradient.handle, {}).clear()
        for rows in all_rows():
            if (rows.cluster is self._cluster and rows.has_own_rule
                    and not rows.pushes_in_backward and not rows.is_copy):
                self._adopt(rows)

    def _adopt(self, rows: Rows) -> None:
        """Drives a table that has its own rule and no optimizer."""
        if rows.owner() is None:
            rows.owner = weakref.ref(self)
            rows.existing = rows.existing or self._existing
            rows.bind(self.optimizer, self.param_groups[0])
            self._adopted.append(rows)
            self._list_adopted()

    def _list_adopted(self) -> None:
        """Puts adopted tables into the first group, for GradScaler to find."""
        self.param_groups[0]["params"] = self._given(self.param_groups[0]) + [
            rows.gradient.handle for rows in self._adopted if not rows.unscaled]

    def _release(self, rows: Rows) -> None:
        rows.owner = lambda: None
        if rows in self._adopted:
            self._adopted.remove(rows)
            group = self.param_groups[0]
            group["params"] = [p for p in group["params"]
                               if p is not rows.gradient.handle]

    def _given(self, group: Group) -> list[Tensor]:
        return [p for p in group["params"]
                if by_handle.get(id(p)) not in self._adopted]

    def _clear_adopted(self) -> None:
        for rows in self._adopted:
            rows.gradient.set(None)

    def _warn_of_state(self) -> None:
        if any(translate.rule_of(self.optimizer, group).name != "sgd"
               for group in self.param_groups):
            warn("optimizer.state is empty, because the servers have the "
                 f"moments. Read them with state_dict(); {RESET_MOMENTS}")

    def _warn_of_differences(self) -> None:
        averaged, self._averaged = self._averaged, False
        if self._adopted and len(self._registry.open_optimizers()) > 1:
            warn(f"of several optimizers, {self.name!r} drives the embeddings; "
                 "to choose, put their parameters() into a later optimizer")
        if not self._steps.count and peers.uses_ddp(
                self._cluster) and peers.under_ddp(self._dense):
            raise invalid(
                "every rank would push the gradient that "
                "DistributedDataParallel has averaged",
                "remove it, and pass sync=paramo.BSP() and workers=")
        if not peers.shared_job(self._cluster):
            return
        if not averaged and (
                any(x.gradient_modified() for x in self._dense.values())
                or any(rows.gradient.modified() for rows in self._tables())):
            warn("each worker clips or scales its own gradient, not the mean; "
                 "call optimizer.average_gradients() after backward()")
        if not averaged and any(
                p.requires_grad and p.grad is None and group.get("weight_decay")
                and translate.rule_of(self.optimizer, group).name != "adamw"
                for _, p, group in self._parameters()):
            warn("a parameter that only some workers use gets less weight "
                 "decay; call optimizer.average_gradients() after backward()")
        if not self._buffers_checked and any(
                isinstance(x, nn.modules.batchnorm._NormBase)
                and hasattr(x, "running_mean")  # constructed
                and x.training and x.track_running_stats
                and (x.weight is None or not x.weight.requires_grad
                     or x.weight in self._dense) for x in live_modules()):
            warn("running statistics differ between workers; call "
                 "optimizer.broadcast(model) before evaluating or saving")
        self._buffers_checked = True
