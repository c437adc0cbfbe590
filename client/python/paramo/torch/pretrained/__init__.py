"""Loads and saves the models of Transformers without holding their tables."""
