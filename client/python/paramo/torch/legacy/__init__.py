"""Behaviour and formats that only programs and data of earlier releases use."""
