"""Saves and loads of a table's rows and moments."""
