"""Switching a host between the directories of bundled runs.

A process has one working directory and one module of each name, and a module knows its directory by `__file__`. So a
host that serves one run at a time changes its directory and imports the flow's modules again for the next run.
Installed packages stay loaded, and so do the environment variables that they set.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from graft.usercode.import_path import bundled_import_path, import_variables
from graft.worker.assignment import Assignment, Outcome
from graft.worker.failures import AttemptLost
from graft.worker.python.process_state import ProcessState

NEEDS_NEW_HOST: Final = "the flow's modules cannot be imported a second time in this process"


def needs_new_host(outcome: Outcome) -> bool:
    """Return whether the attempt did not start, and should be given to another host."""
    return outcome.status == "lost" and outcome.error is not None and outcome.error.title == NEEDS_NEW_HOST


class RunDirectory:
    """The run that this process is set up for."""

    def __init__(self, process_state: ProcessState) -> None:
        self._process_state = process_state
        self._current: tuple[bytes, Path, int] | None = None  # bundle copy, base directory, `since_ns`
        self._home = "/"  # the working directory outside of bundled runs
        self._python_path: str | None = None  # likewise
        self.imported: set[str] = set()  # targets that this process has imported for some bundled run

    def enter(self, assignment: Assignment) -> bool:
        """Prepare for an attempt, and return whether anything changed. No attempt may be active in another directory.

        Raises AttemptLost.
        """
        workspace, previous = assignment.workspace, self._current
        target = (workspace.bundle, assignment.base, workspace.since_ns) if workspace.bundle else None
        if target == previous:
            return False
        if previous is None:
            self._python_path = os.environ.get("PYTHONPATH")
            with suppress(OSError):
                self._home = os.getcwd()
        elif previous[0] != workspace.bundle:
            from graft.usercode.loaded_modules import unload_directory

            unload_directory(directory := os.fsdecode(previous[0]))
            self._process_state.undo_imports(directory)
        try:
            os.chdir(assignment.base if target else self._home)
        except OSError as error:
            raise AttemptLost("shortage", f"cannot enter {error.filename}: {error.strerror}") from None
        if previous is None or previous[0] != workspace.bundle:
            self._set_import_path(workspace.bundle)
        self._current = target
        return True

    def _set_import_path(self, bundle: bytes) -> None:
        """Make this process and its children import from the bundle, even if the working tree is on their path."""
        from graft.usercode.importer import prefer_directories

        os.environ.pop("PYTHONPATH", None)
        if self._python_path is not None:
            os.environ["PYTHONPATH"] = self._python_path
        if bundle:
            prefer_directories(bundled_import_path(bundle))
            os.environ.update(import_variables(bundle))
