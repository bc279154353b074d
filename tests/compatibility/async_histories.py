"""Record waiting async runs with the code of a release: `python -m tests.compatibility.async_histories RELEASE`.

The archive in `fixtures/` contains:

* `project/`: a copy of `async_project/`, with the data directory and the pinned code of its local runs;
* `data/a`: the only member of a cluster, on which the same flow is deployed;
* `versions.json`: the versions of Python and of the libraries whose values are in the histories.

A local run stores the absolute directory of its flow, so the archive is always unpacked at `DIRECTORY`. The script
also lets the release finish the runs, which must give the results of `expected_outcomes`.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import asynccontextmanager
from importlib.metadata import version
from pathlib import Path

import trio

from tests.compatibility.make_fixture import pack
from tests.compatibility.releases import (
    FIXTURES,
    V0_3_0,
    check_out,
    claim_directory,
    open_mixed_fleet,
    unpack_archive,
)

DIRECTORY = Path("/tmp/graft-async-fixture")
PROJECT = DIRECTORY / "project"
LIBRARIES = ("numpy", "pandas", "polars", "pyarrow")
"""Each has a run of the same name, whose arguments encode differently under other versions of the library."""

RESULTS = {
    # These return the kinds of value that have changed.
    **{family: [] for family in ("standard", "classes", "models", "pickles", "large", *LIBRARIES)},
    "changed_results": ["GREEN", ["a", "b", "c", "d"]],
    "set_order": [0, 104, 8, 16, 24],
    "annotations": [4, [5]],
    "stored_file": ["kept", "kept", 4],
    "time_and_randomness": True,
    "exception_fields": ["Declined", "declined visa", 1, "GREEN", True],
    "exception_classes": [
        {
            "unstorable_argument": "ValueError",
            "local_class": "KeyError",
            "os": "OSError",
            "json": "JSONDecodeError",
            "validation": "ValidationError",
            "base": "StepFailed",
            "stop_iteration": "StepFailed",
            "skip": "StepFailed",
            "command": "StepFailed",
            "timeout": "TimeoutError",
        },
        "a.txt",
        1,
        "exit.3",
    ],
    "exception_groups": ["ExceptionGroup('all', [ExceptionGroup('some', [KeyError(2)])])", 2, 100, "KeyError('inner')"],
    "race": ["echo"],
    "open_race": [["go"], [True, True]],
    "completion_order": list(range(10)),
    "gather_and_map": [["1", "two", "3"], [1, 2, 3], [None]],
    "task_group": ["a", "b", "c", "caught"],  # See `ORDERS`.
    "anyio_group": ["a", "b", "c"],
    "locks_and_queues": ["x0", "y1", "x2", "y3", "x4"],
    "cancel_then_yield": [False, True, True],
    "wake_up_order": ["event", "main", "a", "b", "c"],
    "cancelled_waiters": ["get 2 item", [0, 1], [1, 3], "acquire 2", [2, 4]],
    "cancelled_step": ["main", "step"],
    "paused_in_cleanup": ["cleaned", True],
    "swallowed_cancellation": ["shielded"],
    "nested_deadlines": [[True, False], "TimeoutError", True],
    "equal_deadlines": [[True, False], True],
    "timeout_handler": ["after the deadline", True],
    "cancelled_timeout_handler": "handled",
    "background_task": ["tick"],
    "unobserved_failure": "ZeroDivisionError('unseen')",
    "signals": ["1.50", "output_schema", None, "kept"],
    "approvals": [True, True],
    "restart": "[Point(x=1, y=0.5), {<Color.RED: 1>}, <Level.HIGH: 20>]",
    "sub_flows": ["Span(start=1, end=None)", "Declined", {"number": 2}, "Span(start=3, end=<Color.RED: 1>)"],
    "inline_steps": [2, "GREEN 2", 3, 4],
    "failed": ["handled", 7],
    "pinned": ["recorded", "recorded"],
}
OUTCOMES = {
    **{name: {"result": result} for name, result in RESULTS.items()},
    "cancelled_later": {"error": "cancelled", "state": {"result": "cleaned"}},
    "never_observed_failure": {"error": "python.ZeroDivisionError"},
    "abandoned_generator": {"result": [0], "state": {"result": "closed"}},
    "requests": {"replies": [2, 3, "last"], "result": "served", "state": {"total": 6, "at": [1, 0.5]}},
    "stream": {"result": None, "chunks": ["before", "after"]},
    "undo": {"error": "python.ValueError", "chunks": ["<Color.GREEN: 2>", "Point(x=1, y=0.5)"]},
    "overdue": {"result": True},  # It starts last, so that the recording ends before its deadline.
}
CORRECTED = {
    "exception_classes": [RESULTS["exception_classes"][0] | {"base": "Abort"}, "a.txt", 1, "exit.3"],
    "exception_groups": [RESULTS["exception_groups"][0], 2, 120, "KeyError('inner')"],
    "cancel_then_yield": [True, True, True],
    "wake_up_order": ["c", "event", "a", "b", "main"],
    "cancelled_waiters": ["get 2 item", [0, 3], "acquire 2", [1, 4], [2, 4]],
    "timeout_handler": ["not run", True],
    "cancelled_timeout_handler": "cancelled",
    "signals": ["1.50", "timeout", None, "kept"],
}
"""The results that differ for runs that 0.4.0 or a later release has started."""
CORRECTED_OUTCOMES = OUTCOMES | {name: {"result": result} for name, result in CORRECTED.items()}
ORDERS_FILE = FIXTURES / "task-group-orders.json"
ORDERS = json.loads(ORDERS_FILE.read_text())
"""A task group cancels its tasks in an order that depends on the run's seed, so each recording has its own."""


def expected_outcomes(release, order):
    outcomes = OUTCOMES if release == V0_3_0 else CORRECTED_OUTCOMES
    return outcomes | {"task_group": {"result": [*order, "caught"]}}


EXPECTED = {release: expected_outcomes(release, order) for release, order in ORDERS.items()}
DEPLOYED = ("classes", "large", "wake_up_order", "open_race", "requests", "restart", "sub_flows", "failed", "pinned")


def installed_versions():
    return {"python": "{}.{}".format(*sys.version_info), **{library: version(library) for library in LIBRARIES}}


def unpack(release):
    """Unpack the archive, edit the project as its author might have since, and return the recorded versions."""
    unpack_archive(f"{release}-async", DIRECTORY)
    (PROJECT / "edition.py").write_text('EDITION = "edited"\n')
    return json.loads((DIRECTORY / "versions.json").read_text())


def python_of(program):
    """Return the command for the Python of a release, given the result of `check_out` or None for this tree."""
    return [sys.executable] if program is None else program[: program.index(sys.executable) + 1]


def drive(program, command, names, **variables):
    arguments = [*python_of(program), "driver.py", command, *names]
    output = subprocess.check_output(arguments, cwd=PROJECT, env=os.environ | variables)
    return json.loads(output or "null")


@asynccontextmanager
async def serve(program):
    """Start the member, and yield its address."""
    async with open_mixed_fleet(DIRECTORY, "a") as fleet:
        fleet.start("a", program)
        await fleet.all_live()
        yield fleet.processes["a"].address
        await fleet.shut_down("a")


async def finish_deployed(program=None):
    async with serve(program) as address:
        return drive(program, "finish", DEPLOYED, GRAFT_SERVER=address)


async def start_deployed(program):
    async with serve(program) as address:
        await trio.run_process([*program, "deploy", "histories.py:history", "--server", address], cwd=PROJECT)
        drive(program, "start", DEPLOYED, GRAFT_SERVER=address)


def record(release, program):
    shutil.copytree(Path(__file__).with_name("async_project"), PROJECT, ignore=shutil.ignore_patterns("__pycache__"))
    (DIRECTORY / "recording").touch()
    (DIRECTORY / "versions.json").write_text(json.dumps(installed_versions()))
    trio.run(start_deployed, program)
    drive(program, "start", OUTCOMES)
    pack(f"{release}-async", DIRECTORY, ["project", "data", "versions.json"])


def main(release):
    with tempfile.TemporaryDirectory() as code:
        program = check_out(release, Path(code))
        with claim_directory(DIRECTORY):
            record(release, program)
        with claim_directory(DIRECTORY):
            unpack(release)
            outcomes = [*drive(program, "finish", OUTCOMES).items(), *trio.run(finish_deployed, program).items()]
    task_group = dict(outcomes)["task_group"]
    order = "".join(task_group.get("result", [])[:3])
    assert sorted(order) == ["a", "b", "c"], task_group
    expected = expected_outcomes(release, order)
    wrong = [f"{name}: {outcome}" for name, outcome in outcomes if outcome != expected[name]]
    assert not wrong, "\n".join(wrong)
    ORDERS_FILE.write_text(json.dumps(ORDERS | {release: order}, indent=2) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
