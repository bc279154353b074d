"""Apps in the engine simulator: workers and releases that come and go, on top of its other faults."""
