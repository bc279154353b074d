"""Inspection of a data directory's owner, and resolution of the run and step names that users type."""

from __future__ import annotations

from pathlib import Path
from stat import S_ISDIR
from typing import TYPE_CHECKING

from graft.errors import UnknownRun, UsageError
from graft.ids import RUN_ID
from graft.use_cases.connections.location import DEFAULT_DATA_DIRECTORY
from graft.utilities.suggestions import closest

if TYPE_CHECKING:
    from graft.api.runs import RunView

LAST = ("last", "-")


def require_data_directory(data: str) -> Path:
    """Return the path of an existing data directory. Raises UsageError or StorageError."""
    from graft.storage.directory import open_layout
    from graft.storage.failures import stat_or_none

    path = Path(data)
    status = stat_or_none(path, path)
    if status is None or not S_ISDIR(status.st_mode):
        hint = (
            "nothing has been run here; use --data DIR to select another directory"
            if data == DEFAULT_DATA_DIRECTORY
            else None
        )
        raise UsageError(f"there is no data directory {data}", hint=hint)
    return open_layout(path).root


def has_owner(data: str) -> bool:
    """Return whether a process owns the data directory, as far as this machine can tell."""
    from graft.storage.lock import LOCK, is_owned, read_lock_owner

    return is_owned(Path(data, LOCK), read_lock_owner(Path(data, LOCK)))


def has_scheduler(data: str) -> bool:
    """Return whether the owner runs schedules: a server, a daemon, or one to which an app's worker has attached."""
    from graft.storage.lock import SCHEDULER_MARK

    return not {"serve", "daemon", "--detach", SCHEDULER_MARK}.isdisjoint(owner_command(data))


def is_served(data: str) -> bool:
    """Return whether `graft serve`, or a member that a program embeds, owns the data directory."""
    return owner_command(data)[:1] == ["serve"]


def owner_command(data: str) -> list[str]:
    """Return the words after `graft` in the command that owns the data directory; empty if there is no owner."""
    from graft.storage.lock import LOCK, read_lock_owner

    owner = read_lock_owner(Path(data) / LOCK)
    return owner.command.split()[1:] if owner is not None and has_owner(data) else []


def stopped_at(data: str) -> int | None:
    """Return when the last owner stopped, as Unix time in milliseconds, or None if there is an owner."""
    from graft.storage.lock import LOCK, last_alive

    return None if has_owner(data) else last_alive(Path(data) / LOCK) or 0


def check_id(run_id: str) -> str:
    """Validate the value of --id. Raises UsageError."""
    if run_id in LAST:
        raise UsageError(f"--id {run_id}: this name is reserved for the newest run", hint="choose another id")
    if not RUN_ID.fullmatch(run_id):
        hint = "use 1 to 200 letters, digits and . _ : @ + = , -, starting with a letter or a digit"
        raise UsageError(f"--id {run_id!r} is not a valid run id", hint=hint)
    return run_id


def match_run_id(name: str, newest_first: list[str]) -> str:
    if not newest_first:
        raise UnknownRun("there are no runs yet", hint="start one with `graft run FLOW`")
    if name in LAST:
        return newest_first[0]
    if not name:
        raise UsageError("RUN is empty", hint="`graft runs` lists the runs; `last` is the newest")
    matches = [run_id for run_id in newest_first if run_id.startswith(name)] if name not in newest_first else [name]
    if len(matches) == 1:
        return matches[0]
    if not matches:
        suggestions = closest(name, newest_first)
        hint = f"did you mean {suggestions[0]}?" if suggestions else "`graft runs` lists the runs; `last` is the newest"
        raise UnknownRun(f"there is no run {name}", hint=hint)
    examples = ", ".join(matches[:4]) + (", …" if len(matches) > 4 else "")
    raise UsageError(f"{name} is a prefix of {len(matches)} run ids", hint=f"choose one of {examples}")


def find_step(view: RunView, name: str) -> str:
    """Resolve a step path, or the name of a node with a single step, to a path. Raises UsageError."""
    from graft.api.json_records import walk_steps

    steps = list(walk_steps(view.steps))
    if any(step.path == name for step in steps):
        return name
    matches = [step.path for step in steps if step.node == name and not step.path.endswith("]")]
    if len(matches) == 1:
        return matches[0]
    for step in steps:
        number = name.removeprefix(f"{step.path}[").removesuffix("]")
        started = len(step.children) + step.left_out
        if (
            name == f"{step.path}[{number}]"
            and number.isdecimal()
            and started <= int(number[:20]) < (step.map_total or 0)
        ):
            hint = f"the map has started {started} of {step.map_total} items"
            raise UsageError(f"{name} of run {view.run_id} has not started", hint=hint)
    paths = [step.path for step in steps if "[" in name or "[" not in step.path]
    suggestions = matches[:3] or closest(name, paths, limit=3)
    hint = f"did you mean {' or '.join(suggestions)}?" if suggestions else f"`graft show {view.run_id}` lists them"
    raise UsageError(f"run {view.run_id} has no step {name}", hint=hint)
