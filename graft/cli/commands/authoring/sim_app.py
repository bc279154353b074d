"""`graft sim MODULE:APP`: one `graft sim MODULE:APP.NAME` for each flow and task, and their combined report.

Each has its own process, so that it starts from the same state as its `rerun:` commands will.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Collection, Mapping
from contextlib import nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from graft.api import exit_codes
from graft.cli.render.junit import merge_suites, read_verdict, write_suite
from graft.cli.render.terminal import note, out, out_json
from graft.errors import UsageError
from graft.platform.launcher import start_python
from graft.use_cases.simulation.app_settings import FILE, table_header
from graft.use_cases.simulation.app_targets import shared_start_up
from graft.use_cases.simulation.driver import (
    NEEDS_MIGRATION,
    REACHED_TASK_FILE,
    SEEDS,
    SimulationOptions,
    command_variables,
)

_STATUSES: Final = {exit_codes.SUCCEEDED: "passed", exit_codes.FAILED: "failed"}


def simulate_app(app: str, flows: Mapping[str, str], options: SimulationOptions) -> int:
    """Simulate the `flows` that `list_app` has returned, and return the exit code. Raises UsageError."""
    pending = [name for name, reason in flows.items() if not reason]
    if not pending:
        hint = "import the modules that declare them in the one that you name, and do not skip them all"
        raise UsageError(f"{app} has no flow or task to simulate", hint=hint)
    if (options.seed, options.only, options.recorded) != (None, None, None):
        hint = f"name one, as in `graft sim {app}.{pending[0]}`"
        raise UsageError("--seed, --only, --from and --mocks apply to a single flow or task", hint=hint)
    if options.up_to:
        raise UsageError("--up-to applies to a single flow", hint=f"name one, as in `graft sim {app}.{pending[0]}`")

    statuses = dict.fromkeys(flows, "skipped")
    remarks = dict(flows)
    misconfigured: list[str] = []
    started = time.monotonic()
    own_variables = set(os.environb)
    with (
        TemporaryDirectory(prefix="graft-sim-reports-") as directory,
        shared_start_up(app) if options.real else nullcontext(),
    ):
        reports = {name: Path(directory, f"{name}.xml") for name in flows}
        shared_variables = os.environb.keys() - own_variables
        reached = Path(directory, "reached")
        for number, name in enumerate(pending):
            arguments = [f"{app}.{name}", *_flags(options, name), f"--junit={reports[name]}"]
            # The remaining time is divided anew for each flow, so what one leaves unused goes to the later ones.
            if options.budget is not None:
                seconds = (started + options.budget - time.monotonic()) / (len(pending) - number)
                arguments.append(f"--budget={max(1, int(seconds * 1000))}ms")
            # If nothing else has reached a task or gone wrong, the last sweep must reach one, or it fails the app.
            have_passed = all(statuses[earlier] == "passed" for earlier in pending[:number])
            must_reach_task = name == pending[-1] and have_passed and not reached.exists()
            variables = dict(command_variables(f"{app}.{name}", options))
            if options.real and not must_reach_task:
                variables[REACHED_TASK_FILE] = os.fsencode(reached)
            code = _run_flow(name, arguments, variables, shared_variables, as_json=options.as_json)
            if code == exit_codes.INTERRUPTED:
                return code
            # Without a report, the exit code is not a verdict on the flow.
            statuses[name] = _STATUSES.get(code, "error") if reports[name].exists() else "error"
            if statuses[name] == "passed":
                remarks[name] = read_verdict(reports[name])
            elif code == exit_codes.USAGE:
                misconfigured.append(name)
            elif statuses[name] == "error":
                remarks[name] = "the simulator itself has failed; see its error above"
        if options.junit is not None:
            for name, report in reports.items():
                if statuses[name] in ("error", "skipped"):
                    _write_unsimulated(report, f"{app}.{name}", flows[name])
            merge_suites(options.junit, f"graft sim {app}", reports.values())

    if options.as_json:
        out_json({"app": app, "flows": statuses})
    else:
        out(f"== {app}")
        for name, status in statuses.items():
            out(f"{status:<8} {name}: {remarks[name]}".removesuffix(": "))
    if misconfigured:
        header = table_header(misconfigured[0])
        note(f"note: [sim] settings such as `params`, or `skip = true`, go in {FILE} under {header}")
    if "failed" in statuses.values():
        return exit_codes.FAILED
    return exit_codes.USAGE if "error" in statuses.values() else exit_codes.SUCCEEDED


def _flags(options: SimulationOptions, name: str) -> list[str]:
    switches = {
        "real": options.real,
        "explore": options.explore,
        "unattended": options.unattended,
        "strict": options.strict,
        "trace": options.trace,
        "json": options.as_json,
    }
    values = {
        "seeds": None if options.seeds is SEEDS else f"{options.seeds.start}:{options.seeds.stop}",
        "tier": options.tier,
        "members": options.members,
        "faults": ",".join(options.faults),
        "jobs": options.jobs,
        "html": options.html and _file_of(options.html, name),
        "save-seeds": options.save_seeds and _file_of(options.save_seeds, name),
    }
    flags = [f"--{flag}" for flag, is_set in switches.items() if is_set]
    return flags + [f"--{flag}={value}" for flag, value in values.items() if value]


def _file_of(file: str, name: str) -> Path:
    path = Path(file)
    return path.parent / f"{path.stem}.{name}{path.suffix}"


def _run_flow(
    name: str, arguments: list[str], variables: Mapping[bytes, bytes], shared: Collection[bytes], *, as_json: bool
) -> int:
    """Sweep one flow or task, and return the exit code. The `shared` variables give it the app's migration."""
    if not as_json:
        out(f"== {name}")
        sys.stdout.flush()
    code = _run_sweep(name, arguments, variables, as_json=as_json)
    if code == NEEDS_MIGRATION:
        note(f"note: `{name}` runs `migrate` again, because its run without faults had an error with a copy")
        unshared = {key: value for key, value in variables.items() if key not in shared}
        code = _run_sweep(name, arguments, unshared, as_json=as_json)
    if not as_json:
        out("")
    return code


def _run_sweep(name: str, arguments: list[str], variables: Mapping[bytes, bytes], *, as_json: bool) -> int:
    stdout = subprocess.PIPE if as_json else None
    command = ["-m", "graft", "sim", *arguments]
    with start_python(*command, env=variables, stdout=stdout, text=True, errors="replace") as process:
        # Ending this command must end the sweep, which then removes its servers and files.
        previous = signal.signal(signal.SIGTERM, signal.default_int_handler)
        try:
            for line in process.stdout or ():
                _forward_record(name, line)
            process.wait()
        except KeyboardInterrupt:
            process.send_signal(signal.SIGINT)
            process.communicate()
            return exit_codes.INTERRUPTED
        finally:
            signal.signal(signal.SIGTERM, previous)
    return process.returncode


def _forward_record(name: str, line: str) -> None:
    try:
        record = {"flow": name, **json.loads(line)}
    except ValueError, TypeError:  # The user's code has printed it.
        note(line.rstrip())
    else:
        out_json(record)


def _write_unsimulated(report: Path, flow: str, reason_to_skip: str) -> None:
    cases = {(flow, "not tested"): reason_to_skip or f"it could not be simulated: see the error of `graft sim {flow}`"}
    write_suite(str(report), f"graft sim {flow}", cases, 0.0, skipped=cases if reason_to_skip else ())
