"""The HTTP API and the web UI: a thin adapter over the service protocol."""
