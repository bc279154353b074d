"""Runs of apps that wait on disk. See `docs/internals/backlog.md`."""
