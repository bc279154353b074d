"""A cluster member as a process: bootstrap, wiring, HTTP endpoints, recovery and restore."""
