"""Metrics, logs and traces of runs. All are derived from run histories, so the engine does no work for them."""
