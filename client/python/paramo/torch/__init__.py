"""Embeddings and optimizers for PyTorch; see docs/pytorch.md.

The rest of the package does not import PyTorch.
"""

from paramo.torch.convert import distribute
from paramo.torch.embedding import Embedding, EmbeddingBag
from paramo.torch.gossip import Gossip
from paramo.torch.hybrid import HybridOptimizer
from paramo.torch.legacy.bags import Bags, EmbeddingBags, Pulled, prefetch
from paramo.torch.messages import DenseEmbeddingWarning, DifferenceWarning
from paramo.torch.optimizer import DistributedOptimizer
from paramo.torch.replicated import ReplicatedOptimizer, replicate
from paramo.torch.run import continue_run, reset_run
from paramo.torch.serving import Attached, attach

__all__ = ["Attached", "Bags", "DenseEmbeddingWarning", "DifferenceWarning",
           "DistributedOptimizer", "Embedding", "EmbeddingBag", "EmbeddingBags",
           "Gossip", "HybridOptimizer", "Pulled", "ReplicatedOptimizer",
           "attach", "continue_run", "distribute", "prefetch", "replicate",
           "reset_run"]
