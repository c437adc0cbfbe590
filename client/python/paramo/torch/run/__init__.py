"""The run: its start, steps, saves, batches and end, for every placement."""
