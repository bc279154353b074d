"""The ways to reach a set of runs: a data directory, the daemon that owns it, or a server."""
