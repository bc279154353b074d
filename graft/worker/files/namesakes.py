"""The check that a command does not use an old namesake of a file that a Python step of its run has written.

The Python steps of a local DAG work in the caller's directory, and its commands in the flow's. If those differ, one
relative path names two files. Each Python step then records when it ran, which tells its files from any others.
"""

from __future__ import annotations

import filecmp
import os
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from time import time_ns
from typing import TYPE_CHECKING, Final

from graft.plan.actions import ExecAction, RunAction
from graft.plan.error_types import MISSING_FILES
from graft.worker.cache.command_files import CommandFiles
from graft.worker.failures import StepDeferred
from graft.worker.files.access import AbandonFlag, in_thread
from graft.worker.inputs import field_values

if TYPE_CHECKING:
    from graft.worker.assignment import Assignment
    from graft.worker.attempt import RunningAttempt

_PERIODS: Final = "/python-steps"  # among a run's private ledger entries


@lru_cache(maxsize=256)
def _other_directory(scratch: bytes, since_ns: int, base: Path) -> str:
    """Return the directory of the Python steps of the run with `scratch` and `since_ns`, or "" if it is `base`."""
    with suppress(OSError):
        return "" if os.path.samefile(os.curdir, base) else os.getcwd()
    return ""


def _python_directory(assignment: Assignment) -> str:
    return _other_directory(assignment.workspace.scratch, assignment.workspace.since_ns, assignment.base)


def note_python_step(assignment: Assignment, since_ns: int) -> None:
    """Record that a Python step has run until now, if it works in another directory than the commands."""
    if assignment.workspace.has_commands and _python_directory(assignment):
        with suppress(OSError):
            os.makedirs(assignment.workspace.ledger, exist_ok=True)
            with open(assignment.workspace.ledger + _PERIODS, "a") as periods:
                periods.write(f"{since_ns} {time_ns()}\n")


async def check_namesakes(attempt: RunningAttempt) -> None:
    """Raise StepDeferred, which parks the step, if a command names a file that a Python step has written elsewhere."""
    assignment = attempt.assignment
    action = assignment.node.action
    if not (isinstance(action, (RunAction, ExecAction)) and (directory := _python_directory(assignment))):
        return
    journal = Path(assignment.workspace.ledger + _PERIODS)
    if not os.access(journal, os.F_OK):
        return
    fields = field_values(action, attempt.evaluate)

    def check() -> None:
        periods = [range(*map(int, line.split())) for line in journal.read_text().splitlines()]
        for file in CommandFiles(action, fields, assignment.base, os.environ | assignment.activation).operands():
            namesake = os.path.join(directory, file.removeprefix(f"{assignment.base}/"))
            if _is_superseded(file, namesake, periods):
                title = f"a Python step wrote {namesake}, but this command would use the older {file}"
                hint = f"copy the file there and retry; or cancel the run, and start it again in {assignment.base}"
                raise StepDeferred(MISSING_FILES, title, hint)

    with suppress(OSError, ValueError):
        await in_thread(check, AbandonFlag())


def _is_superseded(file: str, namesake: str, periods: list[range]) -> bool:
    """Return whether a Python step has written another version of a file that has not changed since they began."""
    if not os.path.isfile(namesake):
        return False
    written_ns = os.stat(namesake).st_ctime_ns
    is_old = all(os.stat(file).st_ctime_ns < period.start for period in periods[:1])
    return is_old and any(written_ns in period for period in periods) and not filecmp.cmp(file, namesake, shallow=False)
