"""Cluster membership, leases, command forwarding and artifact replication. `member` wires them together."""
