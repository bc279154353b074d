"""Executors that run steps as jobs on external engines. See `interface` for the contract."""
