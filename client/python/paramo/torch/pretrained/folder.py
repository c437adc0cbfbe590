"""Adds tensors to a folder of `save_pretrained`, and puts it in its place."""

from __future__ import annotations

import contextlib
import importlib
import json
import re
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

from paramo.torch.pretrained import tensor_file
from paramo.torch.pretrained.tensor_file import Entry, TensorFile


class Folder:
    """Holds a save in a temporary folder inside its `target`.

    Transformers loads a model only from a folder that has its single weights
    file or its index. Until the end of `commit`, the target therefore has
    either its earlier model or none.
    """

    def __init__(self, path: Path, target: Path, variant: str | None) -> None:
        self.path = path
        self._target = target
        tag = f".{variant}" if variant else ""
        self._stem = f"model{tag}"
        self._single = f"model{tag}.safetensors"
        self._index = f"model.safetensors.index{tag}.json"

    @staticmethod
    @contextlib.contextmanager
    def inside(target: Path, variant: str | None) -> Iterator[Folder]:
        """Removes the temporary folder after the block."""
        target.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory("", "unfinished-", target) as path:
            yield Folder(Path(path), target, variant)

    def add(
        self, added: Mapping[str, Entry], file_size_max: int | str, count: int
    ) -> None:
        """Writes the tensors, and numbers all files anew. A saved file is
        copied only if it has room for further tensors.

        Args:
            count: the model's parameters, for the index.
        """
        saved = {
            path.rename(path.with_suffix(".dense")).name
            for path in self._weights(self.path)
        }
        items = {x: tensor_file.read(self.path / x) for x in sorted(saved)}
        metadata = next((x.metadata for x in items.values()), {"format": "pt"})
        items |= {name: TensorFile({name: x}, {}) for name, x in added.items()}
        hub = importlib.import_module("huggingface_hub")
        split = hub.split_state_dict_into_shards_factory(
            items,
            get_storage_size=lambda x: x.size,
            filename_pattern=self._stem + "{suffix}.safetensors",
            max_shard_size=file_size_max,
        )
        places: dict[str, str] = {}
        for file, own in split.filename_to_tensors.items():
            entries = {k: x for y in own for k, x in items[y].entries.items()}
            places |= dict.fromkeys(entries, file)
            if len(own) == 1 and own[0] in saved:
                (self.path / own[0]).rename(self.path / file)
            else:
                tensor_file.write(self.path / file, entries, metadata)
        for name in (*saved, self._index):
            (self.path / name).unlink(missing_ok=True)
        if split.is_sharded:
            totals = {"total_parameters": count, **split.metadata}
            index = {"metadata": totals, "weight_map": places}
            text = json.dumps(index, indent=2, sort_keys=True)
            (self.path / self._index).write_text(text + "\n")

    def commit(self) -> None:
        """Replaces the target's model, and leaves its other files alone."""
        (self._target / self._index).unlink(missing_ok=True)
        for path in self._weights(self._target):
            path.unlink(missing_ok=True)
        last = self._single, self._index
        for path in sorted(self.path.iterdir(), key=lambda x: x.name in last):
            path.replace(self._target / path.name)

    def _weights(self, folder: Path) -> list[Path]:
        pattern = re.escape(self._stem) + r"(-\d{5}-of-\d{5})?\.safetensors"
        return [x for x in folder.iterdir() if re.fullmatch(pattern, x.name)]
