"""Cluster-wide defaults for nodes."""

from __future__ import annotations

from attrs import evolve

from graft.engine.graph import is_task
from graft.engine.records import ClusterConfig
from graft.plan import Node


def with_defaults(node: Node, config: ClusterConfig | None) -> Node:
    """Apply the cluster's default `timeout` to a task. The driver calls this, since workers enforce the timeout."""
    if config is None or not config.attempt_timeout_ms or node.timeout_ms is not None or not is_task(node):
        return node
    return evolve(node, timeout_ms=config.attempt_timeout_ms)
