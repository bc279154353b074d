"""Redis and Valkey as simulated services."""
