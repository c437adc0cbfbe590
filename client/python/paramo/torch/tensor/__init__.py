"""Tensors that stand for a table's weight, gradient and outputs."""
