"""Anomalies and time estimates, derived on demand from the history of a flow."""
