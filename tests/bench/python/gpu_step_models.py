"""The models of gpu_step_bench.py, and their data."""

import dataclasses
import itertools
from collections.abc import Callable, Iterator

import torch
from torch import Tensor, nn

# The ids, as [table, example, id], and the labels, as [example, 1].
Batch = tuple[Tensor, Tensor]

# The features of Criteo's terabyte log in MLPerf's DLRM-DCNv2, with at most
# 4 million rows each.
CRITEO_ROWS = (
    *(4_000_000, 39_060, 17_295, 7_424, 20_265, 3, 7_122, 1_543, 63),
    *(4_000_000, 3_067_956, 405_282, 10, 2_209, 11_938, 155, 4, 976, 14),
    *(4_000_000, 4_000_000, 4_000_000, 590_152, 12_973, 108, 36),
)


@dataclasses.dataclass(frozen=True)
class Model:
    """Tables whose concatenated outputs are the input of a dense part."""

    rows: tuple[int, ...]  # of each table
    dim: int
    batch: int  # examples, which for a transformer are positions
    ids: int  # of an example in each table
    is_pooled: bool  # the rows of those ids are summed, not concatenated
    make_dense: Callable[["Model"], nn.Module]
    layers: int
    width: int
    sequence: int = 1  # positions that attend to each other
    lr: float = 1e-4

    @property
    def inputs(self) -> int:
        return len(self.rows) * self.dim * (1 if self.is_pooled else self.ids)

    def reduced(self) -> "Model":
        """A version that a CPU trains in moments."""
        return dataclasses.replace(
            self,
            rows=tuple(min(rows, 1000) for rows in self.rows),
            batch=64,
            layers=1,
            width=64,
            sequence=min(self.sequence, 32),
        )


def perceptron(*widths: int) -> nn.Module:
    layers: list[nn.Module] = []
    for inputs, outputs in itertools.pairwise(widths):
        layers += [nn.Linear(inputs, outputs), nn.ReLU()]
    return nn.Sequential(*layers[:-1])


def one_hidden_layer(model: Model) -> nn.Module:
    return perceptron(model.inputs, model.width, 1)


class CrossNetwork(nn.Module):
    """The low-rank cross layers and the top layers of DCNv2."""

    def __init__(self, model: Model) -> None:
        super().__init__()
        inputs, rank = model.inputs, model.width
        self.crosses = nn.ModuleList(
            nn.Sequential(
                nn.Linear(inputs, rank, bias=False), nn.Linear(rank, inputs)
            )
            for _ in range(model.layers)
        )
        self.top = perceptron(inputs, 2 * rank, 2 * rank, rank, rank // 2, 1)

    def forward(self, rows: Tensor) -> Tensor:
        crossed = rows
        for cross in self.crosses:
            crossed = rows * cross(crossed) + crossed
        return self.top(crossed)


class Transformer(nn.Module):
    """Gives each position of each sequence a score."""

    def __init__(self, model: Model) -> None:
        super().__init__()
        self.sequence = model.sequence
        blocks = (
            nn.TransformerEncoderLayer(
                model.width,
                nhead=model.width // 64,
                dim_feedforward=4 * model.width,
                dropout=0.0,
                batch_first=True,
                norm_first=True,
            )
            for _ in range(model.layers)
        )
        self.layers = nn.Sequential(
            nn.Linear(model.inputs, model.width),
            *blocks,
            nn.Linear(model.width, 1),
        )

    def forward(self, rows: Tensor) -> Tensor:
        return self.layers(rows.unflatten(0, (-1, self.sequence))).flatten(0, 1)


_DLRM = Model(
    CRITEO_ROWS,
    dim=128,
    batch=8192,
    ids=1,
    is_pooled=True,
    make_dense=CrossNetwork,
    layers=3,
    width=512,
)
MODELS = {
    "small": Model(
        (100_000,) * 26,
        dim=16,
        batch=2048,
        ids=1,
        is_pooled=True,
        make_dense=one_hidden_layer,
        layers=1,
        width=128,
        lr=0.01,
    ),
    "dlrm": _DLRM,
    "bags": dataclasses.replace(_DLRM, ids=8),
    "seq": Model(
        (10_000_000,),
        dim=256,
        batch=128 * 512,
        ids=1,
        is_pooled=False,
        make_dense=Transformer,
        layers=4,
        width=256,
        sequence=512,
    ),
    "lm": Model(
        (50_000_000,),
        dim=64,
        batch=8 * 2048,
        ids=16,
        is_pooled=False,
        make_dense=Transformer,
        layers=12,
        width=768,
        sequence=2048,
    ),
}


def make_batches(model: Model, count: int, device: torch.device) -> list[Batch]:
    """Returns batches in host memory, with ids of Zipf's distribution.

    The label is the parity of an example's first id.
    """
    generator = torch.Generator(device).manual_seed(0)
    on_device = {"dtype": torch.float64, "device": device}
    ends = torch.tensor(model.rows, **on_device).view(-1, 1, 1) + 1
    shape = len(model.rows), model.batch, model.ids

    def to_host(tensor: Tensor) -> Tensor:
        return tensor.cpu().pin_memory() if tensor.is_cuda else tensor

    batches = []
    for _ in range(count):
        exponents = torch.rand(shape, generator=generator, **on_device)
        ids = (ends**exponents).long() - 1
        batches.append((to_host(ids), to_host((ids[0, :, :1] % 2).float())))
    return batches


@dataclasses.dataclass
class Loader:
    """Cycles through `batches` for `steps` steps, and moves each to `device`.

    Paramo reads less far ahead in a generator than in a loader.
    """

    batches: list[Batch]
    steps: int
    device: torch.device

    def __iter__(self) -> Iterator[Batch]:
        cycle = itertools.cycle(self.batches)
        for batch in itertools.islice(cycle, self.steps):
            yield move(batch, self.device)


def move(batch: Batch, device: torch.device) -> Batch:
    ids, labels = (tensor.to(device, non_blocking=True) for tensor in batch)
    return ids, labels
