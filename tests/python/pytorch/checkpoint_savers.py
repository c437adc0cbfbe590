"""Ways to write a distributed checkpoint, which copy a state differently."""

import copy
import pickle

import torch
import torch.distributed.checkpoint as dcp

SAVERS = ["direct", "background", "writer", "pickled"]


def start_save(saver, state, folder, **options):
    """Returns a function that waits until the checkpoint is complete."""
    if saver == "pickled":  # as for PyTorch's checkpoint process
        state = pickle.loads(pickle.dumps(copy.deepcopy(state)))
    if saver == "writer":
        options["storage_writer"] = dcp.FileSystemWriter(folder)
    if saver in ("direct", "pickled"):
        dcp.save(state, checkpoint_id=folder, **options)
        return lambda: None
    saving = dcp.async_save(state, checkpoint_id=folder, **options)
    if torch.__version__ < "2.7":  # 2.5 does not copy CPU tensors first
        saving.result()
    return saving.result
