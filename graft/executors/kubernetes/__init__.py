"""The Kubernetes executor, which runs each attempt as a Job."""

from graft.executors.kubernetes.executor import check, open_executor
from graft.executors.kubernetes.settings import Settings

__all__ = ["Settings", "check", "open_executor"]
