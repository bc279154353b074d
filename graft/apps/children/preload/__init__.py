"""Children that are forks of the worker, for `graft worker --preload`. See `docs/internals/app-workers.md`."""
