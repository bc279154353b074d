"""The wiring between the language and `graft.flow_runtime`, which ranks above it and is imported on first use."""

from importlib import import_module


def load_runtime() -> object:
    """Return the implementation of `graft_dsl.python.runtime.Runtime`."""
    return import_module("graft.flow_runtime").GraftRuntime()
