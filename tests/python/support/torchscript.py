"""Selects the tests of TorchScript, which PyTorch 2.16 has removed."""

import pytest
import torch

HAS_TORCHSCRIPT = hasattr(torch.jit, "script")
needs_torchscript = pytest.mark.skipif(
    not HAS_TORCHSCRIPT, reason="this release of PyTorch has no TorchScript"
)
