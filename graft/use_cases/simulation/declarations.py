"""The declarations that a simulation needs before it imports any of the user's code.

Compiling a flow imports its modules, which may open files and connections. So the confinement and the servers must be
in place earlier, and the flow's source is read instead. If that computes its `sim` settings, a *probe* compiles it: a
confined subprocess in which no variable leads to a real database.

The compiled flow has the last word: the driver restarts if it has unexpected real tasks, and `check_services` refuses
unexpected services.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

from graft.errors import GraftError, UsageError
from graft.plan.sim_settings import Services, is_service_variable
from graft.platform.launcher import python_command
from graft.programs.dag_builder import python_target
from graft.sim.apps import load_django_project
from graft.use_cases.flows.loading import compile_flow
from graft.use_cases.simulation.app_settings import AppSettings
from graft.use_cases.simulation.service_literals import read_services
from graft.usercode.importer import source_of

UNREACHABLE: Final = "/not-provided-until-sim-services-is-known"  # the path of a socket, which drivers' errors show
LITERAL_HINT: Final = (
    'write the declaration as a literal, as in `@flow(sim={"services": {"DATABASE_URL": "postgresql"}})`, '
    "so that its server can start before any module is imported"
)
_REAL: Final = re.compile(rb"""(?m)^[^#\n]*\breal["']?\s*[=:]\s*[Tt]rue""")
_SERVICE_SCHEME: Final = re.compile(r"(postgres(ql)?|rediss?)(\+\w+)?(?=://)")
_PROBE: Final = f"import sys; from {__name__} import _run_probe; _run_probe(*sys.argv[1:])"


def declares_real_tasks(flow: str) -> bool:
    """Return whether the flow's file contains `real = true`."""
    return _REAL.search(_read_source(flow)) is not None


def declared_services(flow: str, *, may_import: bool = False) -> Services:
    """Return the `[sim.services]` of a flow. Computed ones are found only with `may_import`. Raises `UsageError`."""
    services = read_services(flow)
    if services is None:
        services = _probe(flow) if may_import else ()
    return AppSettings.of_flow(flow).services(services)


def check_services(flow: str, compiled: Services) -> None:
    """Raise `UsageError` if a compiled flow has a service whose server was not started."""
    from graft.sim.services.servers import provided_services

    for variable, _ in sorted(set(compiled) - set(provided_services())):
        raise UsageError(f"the service {variable} must be declared literally in the file of {flow}", hint=LITERAL_HINT)


def services_in_environment() -> Services:
    """Return the variables that hold the URL of a service."""
    return tuple(
        (name, "redis" if "redis" in scheme[0] else "postgresql")
        for name, value in sorted(os.environ.items())
        if is_service_variable(name) and (scheme := _SERVICE_SCHEME.match(value))
    )


def urls_without_drivers() -> dict[str, str]:
    """Return the plain form of each variable that holds a URL with a driver's name, such as `postgresql+psycopg://`."""
    urls = {}
    for name, _ in services_in_environment():
        scheme, separator, rest = os.environ[name].partition("://")
        if "+" in scheme:
            urls[name] = scheme.partition("+")[0] + separator + rest
    return urls


def _probe(flow: str) -> Services:
    # The declaration could name any variable that holds the URL of a service.
    hidden = {}
    for name, kind in services_in_environment():
        scheme = os.environ[name].partition(":")[0]
        hidden[name] = f"unix://{UNREACHABLE}" if kind == "redis" else f"{scheme}:///none?host={UNREACHABLE}"
    command = python_command("-c", _PROBE, flow, json.dumps(sys.path))
    probe = subprocess.run(command, env=os.environ | hidden, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    result = json.loads(probe.stdout or "{}")
    if "services" not in result and hidden:  # otherwise, it is safe to compile the flow again for a better report
        reason = result.get("error", f"it exited with status {probe.returncode}")
        raise UsageError(f"{flow} computes its `sim` settings, and failed to load: {reason}", hint=LITERAL_HINT)
    return tuple((variable, kind) for variable, kind in result.get("services", ()))


def _run_probe(flow: str, import_path: str) -> None:
    """Print a flow's services as JSON, or else the error of compiling it."""
    from graft.sim.full.imports import confined_imports
    from graft.sim.full.protection import require_confinement

    sys.path[:] = json.loads(import_path)
    output = os.dup(1)
    os.dup2(2, 1)  # for what modules print
    result: dict[str, Any]
    with confined_imports(owns_process=True):
        try:
            require_confinement()
        except UsageError:  # Services need it, so the simulation itself either reports this or has none.
            result = {"services": ()}
        else:
            try:
                load_django_project()
                result = {"services": compile_flow(flow, allow_outside=True).simulation.environment.services}
            except GraftError as error:
                result = {"error": error.message.partition("\n")[0]}
        with open(output, "w") as stream:
            json.dump(result, stream)


def _read_source(flow: str) -> bytes:
    if (target := python_target(flow)) is not None:
        file = source_of(f"{target.module}:flow", target.base)
    else:
        file = Path(flow, "flow.toml") if Path(flow).is_dir() else Path(flow)
    try:
        return file.read_bytes() if file is not None and file.is_file() else b""
    except OSError:  # the compiler reports it
        return b""
