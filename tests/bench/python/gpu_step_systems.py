"""The places in which gpu_step_bench.py keeps a model's tables."""

import contextlib
import dataclasses
from collections.abc import Callable, Iterable, Iterator

import torch
from gpu_step_models import Batch, Loader, Model
from torch import Tensor, nn
from torch.nn import functional

import paramo
import paramo.torch

HOST = torch.device("cpu")
HOST_THREADS = 8
INITIAL_BOUND = 0.01
# Paramo's systems, and the staleness of their prefetch.
STALENESS = {"exact": 0, "stale": 1, "unprefetched": None}
SYSTEMS = "alone", "torch", "fused", "host", *STALENESS


@dataclasses.dataclass(frozen=True)
class ParamoOptions:
    dense: str = "external"
    servers: int = 1
    replicas: int = 1
    shards: int = 64
    codec: str = "f32"
    ids: str = "loader"  # or "loop": where the batches move to the device


@dataclasses.dataclass
class System:
    """What the training loop needs. A step calls each of `updates` last."""

    loader: Iterable[Batch]
    look_up: Callable[[Tensor], Tensor]
    dense: nn.Module
    optimizer: torch.optim.Optimizer
    updates: tuple[Callable[[], None], ...] = ()
    cluster_pids: tuple[int, ...] = ()


@contextlib.contextmanager
def open_system(
    name: str, model: Model, loader: Loader, options: ParamoOptions
) -> Iterator[System]:
    """The system trains on the device of `loader`."""
    torch.manual_seed(0)
    torch.set_num_threads(HOST_THREADS if name == "host" else 1)
    device = loader.device
    with device:  # initializes quickly
        dense = model.make_dense(model)
    if name in STALENESS:
        with on_paramo(
            model, dense, loader, options, STALENESS[name]
        ) as system:
            yield system
    elif name == "torch":
        network = Network(model, dense, device)
        yield System(loader, network.look_up, dense, adagrad(network, model))
    elif name == "alone":
        yield without_tables(model, dense, loader)
    else:
        table = FusedTable(model, loader, HOST if name == "host" else device)
        optimizer = adagrad(dense, model)
        yield System(loader, table.look_up, dense, optimizer, (table.update,))


def adagrad(module: nn.Module, model: Model) -> torch.optim.Optimizer:
    """A sparse gradient would slow down the other parameters of its group."""
    groups = [{"params": module.parameters()}]
    if isinstance(module, Network):
        groups = [{"params": part.parameters()} for part in module.children()]
    return torch.optim.Adagrad(groups, model.lr)


def initial_rows(count: int, dim: int, device: torch.device) -> Tensor:
    rows = torch.empty(count, dim, device=device)
    return rows.uniform_(-INITIAL_BOUND, INITIAL_BOUND)


def without_tables(model: Model, dense: nn.Module, loader: Loader) -> System:
    rows = initial_rows(model.batch, model.inputs, loader.device)
    labels = [(torch.empty(0), labels) for _, labels in loader.batches]
    return System(
        dataclasses.replace(loader, batches=labels),
        lambda _: rows.detach().requires_grad_(),
        dense,
        adagrad(dense, model),
    )


@contextlib.contextmanager
def on_paramo(
    model: Model,
    dense: nn.Module,
    loader: Loader,
    options: ParamoOptions,
    staleness: int | None,
) -> Iterator[System]:
    network = Network(model, dense, torch.device("meta"))
    with (
        paramo.LocalCluster(
            options.servers, replicas=options.replicas, shards=options.shards
        ) as local,
        paramo.connect(local) as cluster,
        paramo.torch.distribute(
            network,
            torch.optim.Adagrad(network.parameters(), model.lr),
            cluster,
            dense=options.dense,
            sync=paramo.BSP(),
            table_options={
                "init": paramo.Uniform(INITIAL_BOUND),
                "codec": options.codec,
            },
        ) as optimizer,
    ):
        network.to(loader.device)
        if options.ids == "loop":
            loader = dataclasses.replace(loader, device=HOST)
        batches: Iterable[Batch] = loader
        if staleness is not None:
            batches = optimizer.prefetch(loader, staleness=staleness)
        pids = tuple(process["pid"] for process in local.processes)
        yield System(
            batches, network.look_up, dense, optimizer, cluster_pids=pids
        )


class Network(nn.Module):
    """The model in plain PyTorch, with a sparse embedding for each table."""

    def __init__(
        self, model: Model, dense: nn.Module, device: torch.device
    ) -> None:
        super().__init__()
        self.tables, self.dense = nn.ModuleList(), dense
        for rows in model.rows:
            weight = initial_rows(rows, model.dim, device)
            options = {"freeze": False, "sparse": True}
            self.tables.append(
                nn.EmbeddingBag.from_pretrained(weight, mode="sum", **options)
                if model.is_pooled
                else nn.Embedding.from_pretrained(weight, **options)
            )

    def look_up(self, ids: Tensor) -> Tensor:
        outputs = [table(x) for table, x in zip(self.tables, ids, strict=True)]
        joined = outputs[0] if len(outputs) == 1 else torch.cat(outputs, 1)
        return joined.flatten(1)


class FusedTable:
    """All tables in one tensor on `home`, with Adagrad in tensor operations.

    The training device finds the distinct keys, pools their rows and sums
    their gradients, so only the distinct rows travel.
    """

    def __init__(
        self, model: Model, loader: Loader, home: torch.device
    ) -> None:
        self._model, self._device, self._home = model, loader.device, home
        starts = torch.tensor([0, *model.rows[:-1]], device=self._device)
        self._starts = starts.cumsum(0).view(-1, 1, 1)
        # Only the rows in use are written, so the host maps no other pages.
        self._weights = torch.empty(sum(model.rows), model.dim, device=home)
        self._squares = torch.empty_like(self._weights)
        keys = [
            ids.to(self._device) + self._starts for ids, _ in loader.batches
        ]
        used = torch.stack(keys).unique().to(home)
        rows = initial_rows(len(used), model.dim, self._device)
        self._weights.index_copy_(0, used, rows.to(home))
        self._squares.index_fill_(0, used, 0)

    def look_up(self, ids: Tensor) -> Tensor:
        by_example = (ids + self._starts).transpose(0, 1)
        keys, places = by_example.unique(return_inverse=True)
        self._keys = keys.to(self._home)
        self._rows = torch.index_select(
            self._weights, 0, self._keys, out=self._new_rows()
        )
        on_device = self._rows.to(self._device, non_blocking=True)
        self._leaf = on_device.detach().requires_grad_()
        outputs = functional.embedding(places, self._leaf)
        if self._model.is_pooled and self._model.ids > 1:
            outputs = outputs.sum(2)
        return outputs.flatten(1)

    def update(self) -> None:
        gradient = self._leaf.grad
        if self._home != self._device:
            gradient = self._new_rows().copy_(gradient)
        squares = self._squares.index_select(0, self._keys)
        squares.addcmul_(gradient, gradient)
        self._squares.index_copy_(0, self._keys, squares)
        divisor = squares.sqrt_().add_(1e-10)
        self._rows.addcdiv_(gradient, divisor, value=-self._model.lr)
        self._weights.index_copy_(0, self._keys, self._rows)

    def _new_rows(self) -> Tensor:
        return torch.empty(
            (len(self._keys), self._model.dim),
            device=self._home,
            pin_memory=self._home != self._device,
        )
