"""Graft's version. This module has no imports, so any package can use it."""

__version__ = "0.11.0"
