"""The mocks that `graft sim` takes from a recorded run, with `--from` or `--mocks`."""

from __future__ import annotations

import shlex

from graft.api.protocol import RunReader
from graft.errors import UsageError
from graft.statuses import FINAL
from graft.use_cases.connections.location import Location
from graft.use_cases.simulation.recorded_mocks import RecordedMocks, extract_mocks, load_mocks


def resolve_recording(run: str | None, file: str | None, location: Location) -> tuple[RecordedMocks | None, str]:
    """Return the requested mocks, and the flags that select them again. Raises UsageError."""
    if run is not None and file is not None:
        raise UsageError("--from and --mocks are mutually exclusive", hint="to write the file, use --save-mocks")
    if file is not None:
        return load_mocks(file), f" --mocks {shlex.quote(file)}"
    if run is None:
        return None, ""
    from graft.cli.read_session import read
    from graft.use_cases.operations.runs import find_run
    from graft.use_cases.simulation.recordings import read_recording

    async def body(source: RunReader) -> tuple[RecordedMocks, str]:
        view = await find_run(source, run)
        if view.status not in FINAL:  # its mocks would change, and findings would not replay
            raise UsageError(f"the run {view.run_id} has not finished", hint="choose another from `graft runs`")
        return extract_mocks(await read_recording(source, view)), f" --from {shlex.quote(view.run_id)}{location.flags}"

    return read(location, body)
