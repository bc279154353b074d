"""OpenTelemetry's batch processors for spans and logs, whose threads do not prevent a fork.

A fork handler empties a processor's queue and starts its thread again. That alone does not make a thread safe, because
it then runs in the template too, where it could open a connection that all children share. The reader of metrics would.
A batch processor does nothing while its queue is empty.
"""

from __future__ import annotations

import threading
from typing import Any, Final

PROCESSOR_MODULE: Final = "opentelemetry.sdk._shared_internal"


def find_batch_processors() -> dict[int | None, Any]:
    """Return the running processors, by the native ids of their threads."""
    processors: dict[int | None, Any] = {}
    for thread in threading.enumerate():
        owner = getattr(getattr(thread, "_target", None), "__self__", None)
        if type(owner).__module__ == PROCESSOR_MODULE:
            processors[thread.native_id] = owner
    return processors
