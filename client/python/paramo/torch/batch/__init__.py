"""Plans the ids of a batch, pools their rows, and sums their gradients."""
