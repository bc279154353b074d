"""The implementations of `graft.web.backend.Backend`."""
