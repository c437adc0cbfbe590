"""The servers' rules for PyTorch's optimizers."""
