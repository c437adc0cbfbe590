"""The gradients of tables, from a backward pass to a push."""
