"""A Restate server and a Python service on loopback, as a baseline.

Only the addresses and telemetry differ from the defaults, so the server syncs its log to disk.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Final
from urllib.request import ProxyHandler, Request, build_opener

from tests.bench.members import free_addresses
from tests.support.waiting import until_sync

NPM_PREFIX: Final = Path(sys.prefix, "restate")  # `nox -s bench` installs the server here
# The npm package's only install script reports the download to an analytics service.
INSTALL: Final = (
    "pip install 'restate-sdk[client,serve]' && "
    f"npm install --ignore-scripts --prefix {NPM_PREFIX} @restatedev/restate-server"
)
REQUEST_SECONDS: Final = 10


def find_server() -> str | None:
    """Return the path of the server's executable, preferably without npm's launcher."""
    executables = NPM_PREFIX.glob("node_modules/@restatedev/restate-server-*/bin/restate-server")
    return next(map(str, executables), None) or shutil.which("restate-server")


def is_installed() -> bool:
    return bool(find_server()) and all(map(find_spec, ("restate", "httpx2", "h2", "uvicorn", "zttp")))


@contextmanager
def open_restate(code: Path, directory: Path) -> Iterator[str]:
    """Start the server, register the service in `code/workload.py`, and yield the URL of the ingress."""
    fabric, admin, ingress, service = free_addresses(4)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RESTATE_")}
    environment |= {
        "RESTATE_DISABLE_TELEMETRY": "true",
        "RESTATE_LISTEN_MODE": "tcp",
        "RESTATE_BIND_IP": "127.0.0.1",
        "RESTATE_ADVERTISED_HOST": "127.0.0.1",
        "RESTATE_BIND_ADDRESS": fabric,
        "RESTATE_ADVERTISED_ADDRESS": f"http://{fabric}",
        "RESTATE_ADMIN__BIND_ADDRESS": admin,
        "RESTATE_INGRESS__BIND_ADDRESS": ingress,
    }
    commands = [[find_server(), "--base-dir", directory / "restate"], [sys.executable, "workload.py", service]]
    log_path = directory / "restate.log"
    with ExitStack() as stack:
        log = stack.enter_context(log_path.open("wb"))
        processes = []
        for command in commands:
            process = stack.enter_context(subprocess.Popen(command, cwd=code, env=environment, stdout=log, stderr=log))
            stack.callback(process.kill)
            processes.append(process)

        def is_ready() -> bool:
            if any(process.poll() is not None for process in processes):
                raise ChildProcessError(f"Restate did not start:\n{log_path.read_text()}")
            is_registered = _post(f"http://{admin}/deployments", {"uri": f"http://{service}"})
            return is_registered and _post(f"http://{ingress}/bench/noop", 0)

        until_sync(is_ready)
        yield f"http://{ingress}"


def _post(url: str, body: object) -> bool:
    """Send JSON, bypassing any proxy, and return whether the request succeeded."""
    request = Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"})
    try:
        with build_opener(ProxyHandler({})).open(request, timeout=REQUEST_SECONDS):
            return True
    except OSError:
        return False
