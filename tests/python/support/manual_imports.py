"""Imports what the manual's programs need, in the parent of their forks."""

import contextlib
import gc
import importlib

MODULES = [
    "paramo.torch",
    "pandas",
    "pyarrow.parquet",
    "torch.distributed.checkpoint.state_dict",
    "torch.distributed.fsdp",
    "pytorch_lightning",
    "torchrec",
    "transformers.trainer",
    "transformers.models.bert.modeling_bert",
]

# A collection in a fork would copy every page with one of these objects.
gc.disable()
for name in MODULES:
    with contextlib.suppress(ImportError):
        importlib.import_module(name)
gc.freeze()
gc.enable()
