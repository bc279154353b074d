"""The child processes of `graft worker --processes`. See `docs/internals/guest-workers.md`."""
