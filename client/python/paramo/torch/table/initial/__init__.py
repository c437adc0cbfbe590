"""The rows that a table starts from, and their upload."""
