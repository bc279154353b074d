"""The child processes of `graft worker --processes`. See `docs/internals/app-workers.md`."""
