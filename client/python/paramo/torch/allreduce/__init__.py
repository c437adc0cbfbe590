"""Runs whose dense layers are on the workers."""
