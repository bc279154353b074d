"""`graft.App`, which makes the user's own process a worker. Graft is a guest there, and leaves the process as it is."""
