"""Opens a trained model for prediction, without writing to the cluster."""

from paramo.torch.serving.attached import Attached, attach
from paramo.torch.serving.export import DensePart

__all__ = ["Attached", "DensePart", "attach"]
