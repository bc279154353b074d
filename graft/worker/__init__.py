"""Execution of attempts: a `Worker` receives `Assignment`s and reports `Outcome`s.

Names are imported lazily, so that `graft logs` does not import Trio.
"""

from typing import TYPE_CHECKING

from graft.utilities.lazy_imports import lazy_exports

if TYPE_CHECKING:
    from graft.api.logs import LogLine
    from graft.worker.assignment import Assignment, Outcome, Settle
    from graft.worker.hosts.pool import HostedWorker, open_hosted_worker
    from graft.worker.logs.store import LogFollower, LogStore
    from graft.worker.settings import HostSettings, WorkerSettings
    from graft.worker.worker import Worker, open_worker

__all__ = [
    "Assignment",
    "HostSettings",
    "HostedWorker",
    "LogFollower",
    "LogLine",
    "LogStore",
    "Outcome",
    "Settle",
    "Worker",
    "WorkerSettings",
    "open_hosted_worker",
    "open_worker",
]
__getattr__ = lazy_exports(
    __name__,
    {
        "assignment": ["Assignment", "Outcome", "Settle"],
        "settings": ["HostSettings", "WorkerSettings"],
        "hosts.pool": ["HostedWorker", "open_hosted_worker"],
        "logs.store": ["LogFollower", "LogLine", "LogStore"],
        "worker": ["Worker", "open_worker"],
    },
)
