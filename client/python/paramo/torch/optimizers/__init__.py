"""The public optimizer classes, which only configure a run."""
