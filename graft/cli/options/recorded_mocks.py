"""The options with which `graft sim` takes its mocks from a recorded run."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from typing import Any

import click

from graft.api.protocol import RunReader
from graft.cli.options.location import add_options, location_options
from graft.errors import UsageError
from graft.statuses import FINAL
from graft.use_cases.connections.location import Location
from graft.use_cases.simulation.recorded_mocks import RecordedMocks, extract_mocks, load_mocks

_OPTIONS = (
    click.option("--from", metavar="RUN", help="Take params, results and durations from a recorded run."),
    click.option("--save-mocks", metavar="FILE", help="With --from: save them as JSON, with secrets removed."),
    click.option("--mocks", metavar="FILE", help="Take them from a file that --save-mocks wrote."),
)


def recording_options[F: Callable[..., Any]](command: F) -> F:
    """Add --from, --save-mocks and --mocks, and the options that locate the run."""
    return add_options(command, *_OPTIONS, location_options)


def resolve_recording(run: str | None, file: str | None, location: Location) -> tuple[RecordedMocks | None, str]:
    """Return the requested mocks, and the flags that select them again. Raises UsageError."""
    if run is not None and file is not None:
        raise UsageError("--from and --mocks are mutually exclusive", hint="to write the file, use --save-mocks")
    if file is not None:
        return load_mocks(file), f" --mocks {shlex.quote(file)}"
    if run is None:
        return None, ""
    run_id, mocks = _read_run(run, location)
    return mocks, f" --from {shlex.quote(run_id)}{location.flags}"


def _read_run(run: str, location: Location) -> tuple[str, RecordedMocks]:
    from graft.cli.read_session import read
    from graft.use_cases.operations.runs import find_run
    from graft.use_cases.simulation.recordings import read_recording

    async def body(source: RunReader) -> tuple[str, RecordedMocks]:
        view = await find_run(source, run)
        if view.status not in FINAL:  # its mocks would change, and findings would not replay
            raise UsageError(f"the run {view.run_id} has not finished", hint="choose another from `graft runs`")
        return view.run_id, extract_mocks(await read_recording(source, view))

    return read(location, body)
