"""Finding the flow file that a user has named, with suggestions if it is missing."""

from __future__ import annotations

from pathlib import Path

from graft.errors import UsageError
from graft.utilities.suggestions import closest

TESTS_SUFFIX = ".flowtest.toml"
DEFAULT_NAME = "flow.toml"  # used when FLOW is a directory


def closest_flow(directory: Path, name: str) -> Path | None:
    """Return the TOML or Python file in `directory` that best matches `name`."""
    match = next(iter(closest(name, flows_in(directory, ".toml")) or closest(name, flows_in(directory, ".py"))), None)
    return None if match is None else directory / match


def flows_in(directory: Path, suffix: str) -> list[str]:
    """List the files with `suffix`, excluding flow tests and settings."""
    try:
        names = [entry.name for entry in directory.glob(f"*{suffix}")]
    except OSError:
        return []
    return [entry for entry in names if not entry.endswith(TESTS_SUFFIX) and entry != "graft.toml"]


def find_flow(target: str) -> Path:
    """Resolve a file, or a directory with a `flow.toml`, to a flow file. Raises UsageError."""
    if not target:
        raise UsageError("FLOW is empty", hint="FLOW is a .toml file, or a directory with one")
    path = Path(target)
    if path.is_dir():
        if (path / DEFAULT_NAME).is_file():
            return path / DEFAULT_NAME
        raise UsageError(f"{target} is a directory without a {DEFAULT_NAME}", hint=_suggest_flows(path))
    if not path.exists():
        raise UsageError(f"there is no file {target}", hint=_suggest_flows(path.parent, path.name))
    return path


def _suggest_flows(directory: Path, name: str = DEFAULT_NAME) -> str:
    """Return a hint that suggests flow files in `directory`."""
    if meant := closest_flow(directory, name):
        return f"did you mean {meant}?"
    names = sorted(flows_in(directory, ".toml"))
    return (
        f"found {', '.join(str(directory / node_name) for node_name in names[:3])}"
        if names
        else "create a flow with `graft new NAME`"
    )
