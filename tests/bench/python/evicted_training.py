"""The workload of evicted_bench.py: a recommender's tables on Zipf keys.

The model is only tables and a dot product, which is what a GPU leaves to the
host. It trains with Adagrad, under BSP and with `prefetch`.
"""

import contextlib
import dataclasses
import time
import warnings
from collections.abc import Callable, Iterator

import numpy as np
import torch
from zipf_stream import optimal_misses, ranks_at

import paramo
import paramo.torch

FEATURES, BATCH, PARTS = 26, 2048, 6

Counters = dict[str, float]


@dataclasses.dataclass(frozen=True)
class Workload:
    rows: int  # of one feature
    dim: int
    tables: int  # divides FEATURES
    exponent: float

    @property
    def row_bytes(self) -> int:
        return 32 + 2 * 4 * self.dim  # header, value and Adagrad's sums

    def count_fewest_misses(self, resident_rows: float) -> float:
        resident = min(int(resident_rows) // FEATURES, self.rows)
        misses = optimal_misses(self.rows, resident, BATCH, self.exponent)
        return FEATURES * misses

    def fill(self, address: str) -> None:
        """Creates the rows, the most frequent last."""
        with self._open(address):
            pass
        with paramo.connect(address, deadline=300) as cluster:
            tables = [cluster.table(f"feature{i}") for i in range(self.tables)]
            ranks = np.arange(self.rows)[::-1]
            for first in range(0, self.rows, BATCH):
                keys = self._hash(ranks[None, first : first + BATCH])
                gradients = np.full((len(keys), self.dim), 0.01, np.float32)
                cluster.push(dict.fromkeys(tables, (keys, gradients)))

    def train(
        self,
        address: str,
        warm_up: int,
        steps: int,
        read: Callable[[], Counters],
        model_seconds: float = 0.0,
    ) -> tuple[list[Counters], float]:
        """Returns the counters around each part, and the longest step in s.

        Args:
            model_seconds: a wait in each step, as for dense layers on a GPU.
        """
        top, marks, ends = torch.ones(self.dim), [], []
        with self._open(address) as (model, optimizer):
            batches = optimizer.prefetch(list(self._draw(warm_up + steps + 4)))
            for step, batch in enumerate(batches, -warm_up):
                if step >= 0:
                    ends.append(time.monotonic())
                    if step % (steps // PARTS) == 0:
                        marks.append(read())
                if len(marks) > PARTS:
                    break
                pairs = zip(model, batch, strict=True)
                rows = torch.cat([table(keys) for table, keys in pairs])
                time.sleep(model_seconds)
                (rows @ top - 1).square().mean().backward()
                optimizer.step()
                optimizer.zero_grad()
        return marks, float(np.diff(ends).max())

    def _draw(self, steps: int) -> Iterator[torch.Tensor]:
        random = np.random.default_rng()
        shape = self.tables, FEATURES // self.tables, BATCH
        for _ in range(steps):
            ranks = ranks_at(random.random(shape), self.rows, self.exponent)
            yield torch.from_numpy(self._hash(ranks))

    def _hash(self, ranks: np.ndarray) -> np.ndarray:
        """Maps ranks [..., features, n] to keys [..., features * n]."""
        firsts = self.rows * np.arange(FEATURES // self.tables)[:, None]
        keys = (ranks.astype(np.int64) + firsts) * 0x1E3779B97F4A7C15
        return (keys & (1 << 63) - 1).reshape(*ranks.shape[:-2], -1)

    @contextlib.contextmanager
    def _open(
        self, address: str
    ) -> Iterator[
        tuple[torch.nn.ModuleList, paramo.torch.DistributedOptimizer]
    ]:
        torch.set_num_threads(1)
        warnings.simplefilter("ignore")
        with paramo.connect(address, deadline=300) as cluster:
            options = {"init": paramo.Uniform(0.01), "cluster": cluster}
            model = torch.nn.ModuleList(
                paramo.torch.Embedding(
                    None, self.dim, name=f"feature{i}", **options
                )
                for i in range(self.tables)
            )
            plain = torch.optim.Adagrad(model.parameters(), 0.02)
            with paramo.torch.distribute(
                model, plain, cluster, sync=paramo.BSP(), existing="resume"
            ) as optimizer:
                yield model, optimizer
