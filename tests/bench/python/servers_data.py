"""The clicks of servers_bench.py, in the form that each system reads."""

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import numpy as np
from click_files import COUNTS, VOCABULARIES, Clicks

BATCH = 2048
COLUMNS = len(VOCABULARIES)
POSSIBLE_KEYS = int(VOCABULARIES.sum())


class Examples(NamedTuple):
    labels: np.ndarray  # [rows], float32
    numbers: np.ndarray  # [rows, 13], float32; the logarithms of the counts
    keys: np.ndarray  # [rows, 26], int64; below POSSIBLE_KEYS until hashed

    def hashed(self) -> "Examples":
        """Spreads the keys over 63 bits. An odd factor keeps them distinct."""
        keys = (self.keys + 1) * 0x2545F4914F6CDD1D
        return self._replace(keys=keys & (2**63 - 1))

    def batches(self) -> Iterator["Examples"]:
        for first in range(0, len(self.labels), BATCH):
            yield Examples(*(x[first : first + BATCH] for x in self))


class Dataset:
    """A folder with the parts `train`, `test` and `sample`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def draw(self, rows: int) -> None:
        sizes = {"train": rows, "test": 50_000, "sample": 100}
        for seed, (part, size) in enumerate(sizes.items(), start=1):
            clicks = Clicks.draw(size, seed)
            np.savez(self.folder / part, **vars(clicks))

    def read(self, part: str) -> Examples:
        clicks = self._clicks(part)
        first_keys = VOCABULARIES.cumsum() - VOCABULARIES
        return Examples(
            clicks.labels.astype(np.float32),
            np.log1p(clicks.counts).astype(np.float32),
            clicks.ids + first_keys,
        )

    def criteo_file(self, part: str) -> Path:
        """Writes the file at the first call."""
        path = self.folder / f"{part}.tsv"
        if not path.exists():
            self._clicks(part).write_criteo(path)
        return path

    def paddle_file(self) -> Path:
        """Writes the training rows at the first call.

        In PaddlePaddle's format, each input begins with its length.
        """
        path = self.folder / "train.slots"
        if path.exists():
            return path
        cells = ["1", "%d", str(COUNTS), *["%.4f"] * COUNTS]
        cells += [str(COLUMNS), *["%d"] * COLUMNS]
        line = " ".join(cells) + "\n"
        rows = zip(*self.read("train").hashed(), strict=True)
        with path.open("w") as file:
            for label, numbers, keys in rows:
                file.write(line % (label, *numbers.tolist(), *keys.tolist()))
        return path

    def _clicks(self, part: str) -> Clicks:
        with np.load(self.folder / f"{part}.npz") as arrays:
            return Clicks(**arrays)
