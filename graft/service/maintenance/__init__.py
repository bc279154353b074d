"""Upkeep of a data directory: backups, retention, garbage collection, indexing and disk space."""
