"""Dense layers that PyTorch's own wrappers train: `dense="external"`."""
