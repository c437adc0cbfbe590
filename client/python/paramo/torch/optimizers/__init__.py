"""The released optimizer classes, which only configure a run."""
