"""Synthetic clicks with the columns of Criteo's log, for the benchmarks."""

import dataclasses
from pathlib import Path

import numpy as np

COUNTS = 13
# The possible values of the 26 categorical columns, from 4 to 2 million.
VOCABULARIES = np.geomspace(4, 2e6, 26).astype(np.int64)


@dataclasses.dataclass
class Clicks:
    labels: np.ndarray  # [rows], 0 or 1
    counts: np.ndarray  # [rows, 13], below 100
    ids: np.ndarray  # [rows, 26], with Zipf's distribution

    @classmethod
    def draw(cls, rows: int, seed: int) -> "Clicks":
        """The labels follow one linear model, whatever the seed."""
        effects = np.random.default_rng(0).normal(0, 0.3, 2**16)
        random = np.random.default_rng(seed)
        ranks = np.exp(random.uniform(0, np.log(VOCABULARIES), (rows, 26)))
        ids = ranks.astype(np.int64)
        counts = random.exponential(10, (rows, COUNTS)).astype(int) % 100
        scores = effects[(ids * 27 + np.arange(26)) % len(effects)].sum(1)
        scores += (np.log1p(counts) - 2) @ effects[:COUNTS] / 3
        labels = scores > random.logistic(1, size=rows)
        return cls(labels.astype(int), counts, ids)

    def write_criteo(self, path: Path) -> None:
        formats = ["%d"] * (1 + COUNTS) + ["%08x"] * 26
        _write(path, "\t".join(formats), [self.labels, self.counts, self.ids])

    def write_vowpal_wabbit(self, path: Path) -> None:
        """Writes the logarithms of the counts, which paramo-worker computes."""
        logs = (np.log1p(self.counts) * 1000).round().astype(int)
        digits = np.stack(divmod(logs, 1000), 2).reshape(len(logs), -1)
        cells = [f"{i}:%d.%03d" for i in range(COUNTS)]
        cells += [f"{chr(ord('A') + i)}%08x" for i in range(26)]
        columns = [2 * self.labels - 1, digits, self.ids]
        _write(path, " ".join(["%d |", *cells]), columns)


def _write(path: Path, line: str, columns: list[np.ndarray]) -> None:
    with path.open("w") as file:
        for row in np.column_stack(columns):
            file.write(line % tuple(row.tolist()) + "\n")
