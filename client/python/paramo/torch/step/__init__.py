"""A step's lookups, prefetch and push, for every placement."""
