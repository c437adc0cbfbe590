"""Embeddings and optimizers for PyTorch; see docs/train/pytorch.md.

The rest of the package does not import PyTorch.
"""

from paramo.torch.optimizers.hybrid import HybridOptimizer
from paramo.torch.optimizers.replicated import ReplicatedOptimizer, replicate
from paramo.torch.allreduce.status import continue_run, reset_run
from paramo.torch.build import building
from paramo.torch.convert import distribute
from paramo.torch.data.sampler import Sampler
from paramo.torch.data.stream import Stream
from paramo.torch.features import feature_key
from paramo.torch.gossip import Gossip
from paramo.torch.messages import (
    DenseEmbeddingWarning,
    DenseTrafficWarning,
    DifferenceWarning,
)
from paramo.torch.optimizers.distributed import DistributedOptimizer
from paramo.torch.optimizers.external import ExternalOptimizer
from paramo.torch.retention import prune_snapshots
from paramo.torch.run.label import RunFinished
from paramo.torch.run.stop_request import RunStopped
from paramo.torch.serving import Attached, DensePart, attach
from paramo.torch.embedding import Embedding, EmbeddingBag

__all__ = [
    "Attached",
    "DenseEmbeddingWarning",
    "DenseTrafficWarning",
    "DifferenceWarning",
    "DistributedOptimizer",
    "Embedding",
    "EmbeddingBag",
    "ExternalOptimizer",
    "Gossip",
    "HybridOptimizer",
    "ReplicatedOptimizer",
    "RunFinished",
    "RunStopped",
    "Sampler",
    "Stream",
    "attach",
    "building",
    "continue_run",
    "distribute",
    "DensePart",
    "feature_key",
    "prune_snapshots",
    "replicate",
    "reset_run",
]
