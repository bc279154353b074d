"""The warnings of cached steps about what the cache cannot vouch for. Unlike others, they excuse no wrong result.

The summary of a retry repeats those of the steps that it has kept, so each is judged by the whole history.
"""

from __future__ import annotations

import re

from tests.reuse.flows import VARIABLE, Flow, Task
from tests.reuse.harness import Observation
from tests.reuse.model import Run

GAP = re.compile("was observed only in part|has not seen all the files")
OTHER_VALUE = f"cached with another value of ${VARIABLE};"
EDIT = re.compile(r": (.*) had been edited, and (?:was|were) overwritten")


def is_caveat(line: str) -> bool:
    return bool(GAP.search(line) or OTHER_VALUE in line or EDIT.search(line))


class Caveats:
    """The facts of one history that justify such warnings."""

    def __init__(self, flow: Flow) -> None:
        self._flow = flow
        self._settings: set[str | None] = set()  # the values that the variable has had
        self._edited: set[str] = set()  # the outputs that the history has overwritten

    def note_command(self, observation: Observation) -> None:
        self._settings.add(observation.files_before.get(VARIABLE))
        self._edited |= {file for file, text in observation.files_before.items() if "junk" in text}

    def is_justified(self, line: str, paths: set[str]) -> bool:
        """Return whether a warning that names the tasks with `paths` is true."""
        steps = [task.step for task in self._flow.tasks if task.path in paths]
        if match := EDIT.search(line):
            return any(file in match[1] for file in self._edited)
        if GAP.search(line):
            return all(step.has_gap for step in steps)
        # For a step that reads the variable, another value must be a miss.
        return len(self._settings) > 1 and not any(step.reads_variable for step in steps)

    def lacks_gap_warning(self, observation: Observation, finished: set[Task], run: Run) -> bool:
        """Return whether a step with a gap has finished, by a hit or a miss, without a warning."""
        # A function that rewrites its own input is not cached, so its gap does not matter.
        cached = (task for task in finished if not task.step.rewrites_input_in_python)
        has_gap = any(task.step.has_gap and run.results[task].value is not None for task in cached)
        return has_gap and not GAP.search(observation.stderr + observation.stdout)
