"""Previews and downloads of stored frames and arrays, which are read a *window* of rows at a time.

This package runs as a short-lived process (`python -m graft.values.tables`), so that a member never imports pandas or
pyarrow, and never parses a payload. The process requests byte ranges from its parent (`protocol`), so it needs no keys
and no access to the blob store.

Storing a preview with each value was rejected: it would slow down every step, enlarge the replicated state, and change
the stored forms on which cache keys and replays depend.
"""
