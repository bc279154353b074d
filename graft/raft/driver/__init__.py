"""Execution of the Raft core's effects: `replica` sequences them, and `driver` performs the I/O with Trio."""
