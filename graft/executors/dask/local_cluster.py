"""The local cluster: one detached process with a scheduler and a worker. One is enough, since jobs are subprocesses.

Any local user can connect to a loopback port, and Dask runs whatever it is sent. So the cluster requires mutual TLS,
with a key that only its owner can read, and serves no HTTP routes.

The process holds a file lock for as long as it lives, and publishes its address and key in the contact file.
"""

from __future__ import annotations

import asyncio
import fcntl
import json
import os
import subprocess
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from graft.executors.context import ExecutorContext
from graft.executors.dask.messages import PROTOCOL, dask_resources
from graft.executors.dask.settings import Settings
from graft.executors.interface import JobRejected
from graft.platform.launcher import python_command

LOCK, CONTACT, LOG = "cluster.lock", "cluster.json", "cluster.log"
POLL_SECONDS: Final = 0.05
IDLE_CHECK_SECONDS: Final = 0.5
VARIABLES: Final = ("PATH", "HOME", "USER", "LOGNAME", "LANG", "TZ", "TMPDIR", "VIRTUAL_ENV", "LD_LIBRARY_PATH")
DASK_CONFIG: Final[dict[str, object]] = {
    "distributed.scheduler.http.routes": [],
    "distributed.scheduler.idle-timeout": None,
    "distributed.scheduler.worker-ttl": None,  # a laptop may sleep
    "distributed.worker.http.routes": [],
    "distributed.worker.profile.enabled": False,
    "distributed.admin.tick.interval": "500ms",
}


def base_environment(environ: Mapping[str, str]) -> dict[bytes, bytes]:
    """Return the variables that Python needs. The cluster outlives a run, so it must not inherit that run's others."""
    variables = {name: environ[name] for name in environ if name in VARIABLES or name.startswith(("PYTHON", "LC_"))}
    if path := variables.get("PYTHONPATH"):
        variables["PYTHONPATH"] = os.pathsep.join(map(os.path.abspath, path.split(os.pathsep)))
    return {os.fsencode(name): os.fsencode(value) for name, value in variables.items()}


async def locate(settings: Settings, context: ExecutorContext) -> tuple[str, dict[str, str]]:
    """Return the cluster's address and credentials, starting it if necessary. Runs under asyncio."""
    directory = context.state_directory
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    has_started = False
    while True:
        with (directory / LOCK).open("ab") as lock:
            if _try_lock(lock.fileno()):
                if has_started:
                    raise JobRejected(f"the local Dask cluster failed to start; see {directory / LOG}")
                _start(settings, context, lock.fileno())
                has_started = True
        with suppress(FileNotFoundError):  # it is starting or exiting
            contact = json.loads((directory / CONTACT).read_bytes())
            return contact["address"], contact["credentials"]
        await asyncio.sleep(POLL_SECONDS)


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _start(settings: Settings, context: ExecutorContext, lock: int) -> None:
    directory = context.state_directory
    (directory / CONTACT).unlink(missing_ok=True)
    options = json.dumps([settings.threads, dask_resources(settings.resources), settings.idle_timeout])
    program = f"import os; os.fork() and os._exit(0); from {__name__} import main; main()"
    with (directory / LOG).open("wb") as log:
        subprocess.run(
            python_command("-c", program, options),
            cwd=directory,
            env=base_environment(context.environ),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            pass_fds=[lock],
            start_new_session=True,
            check=False,
        )


def _publish(address: str, security: Any) -> None:
    credentials = {name: getattr(security, name) for name in ("tls_ca_file", "tls_client_cert", "tls_client_key")}
    with open(os.open(f"{CONTACT}.new", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        json.dump({"address": address, "credentials": credentials, "pid": os.getpid()}, file)
    os.replace(f"{CONTACT}.new", CONTACT)


def _is_needed(plugin: Any, idle_seconds: float) -> bool:
    if any(job.status.state == "running" for job in plugin.jobs.values()):
        plugin.used_at = time.monotonic()
    # Without the contact file, the data directory is gone and nothing can reattach.
    return os.path.exists(CONTACT) and bool(time.monotonic() - plugin.used_at < idle_seconds)


async def _serve(threads: int, resources: dict[str, int], idle_seconds: float) -> None:
    import dask
    from distributed import Scheduler, Security, Worker
    from distributed.system import MEMORY_LIMIT

    from graft.executors.dask.scheduler_plugin import install

    dask.config.set(DASK_CONFIG)
    security = Security.temporary()
    network: dict[str, Any] = {"host": "127.0.0.1", "port": 0, "protocol": "tls", "security": security}
    network |= {"dashboard": False, "dashboard_address": "127.0.0.1:0"}
    capacity: dict[str, Any] = {"nthreads": threads or None, "resources": resources, "memory_limit": MEMORY_LIMIT}
    async with (
        Scheduler(**network) as scheduler,
        Worker(scheduler.address, local_directory=os.getcwd(), **capacity, **network),
    ):
        await install(scheduler)
        _publish(scheduler.address, security)
        while scheduler.workers and _is_needed(scheduler.plugins[PROTOCOL], idle_seconds):  # noqa: ASYNC110
            await asyncio.sleep(IDLE_CHECK_SECONDS)
        scheduler.handlers[PROTOCOL] = lambda request: None  # late requests go to the next cluster
        with suppress(FileNotFoundError):
            os.unlink(CONTACT)


def main() -> None:
    """Run the cluster in the current directory until it is idle."""
    asyncio.run(_serve(*json.loads(sys.argv[1])))
