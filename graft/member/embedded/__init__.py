"""The in-process engine, and the socket through which other processes reach it."""
