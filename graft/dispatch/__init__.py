"""The path from an attempt to a process: where it runs, and with which code, files and environment."""
