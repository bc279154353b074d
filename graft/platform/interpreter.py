"""The Python interpreter, which a web server may have embedded or patched."""

from __future__ import annotations

import os
import select
import sys


def python_executable() -> str:
    """Return the interpreter for child processes. uWSGI sets `sys.executable` to its own binary."""
    if "uwsgi" in sys.modules or not sys.executable:
        version = sys.version_info
        path = os.path.join(sys.exec_prefix, "bin", f"python{version.major}.{version.minor}")
        if os.access(path, os.X_OK):
            return path
    return sys.executable


def can_run_trio_thread() -> bool:
    """Return False if gevent or eventlet has removed the poller that Trio needs, or has made threads cooperative."""
    gevent = sys.modules.get("gevent.monkey")
    if gevent is not None and gevent.is_module_patched("threading"):
        return False
    return hasattr(select, "epoll") or hasattr(select, "kqueue")
