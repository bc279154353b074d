"""The Dask executor.

Dask forgets a task when its client exits, reruns tasks by itself, and cannot stop one that has started. So Graft does
not hold futures. It sends requests (`connection`) to a `scheduler_plugin`, which owns the jobs and submits one task for
each. The task asks the plugin for permission to start, which is granted once, and has the worker's `agent` run the
command in a subprocess.

Names are imported lazily, because job runners import `store`.
"""

from typing import TYPE_CHECKING

from graft.utilities.lazy_imports import lazy_exports

if TYPE_CHECKING:
    from graft.executors.dask.executor import open_executor
    from graft.executors.dask.settings import Settings, check

__all__ = ["Settings", "check", "open_executor"]
__getattr__ = lazy_exports(__name__, {"executor": ["open_executor"], "settings": ["Settings", "check"]})
