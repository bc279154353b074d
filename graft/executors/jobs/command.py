"""The job runner's command line and exit codes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from graft.version import __version__

NO_REQUEST: Final = 66
NO_STORE: Final = 69
WRONG_VERSION: Final = 76
NO_GRAFT: Final = 78

PREVIOUS_RELEASE: Final = "0.2.0"
"""Its runner can read the requests of a cluster whose upgrade has not been finalized."""

_BOOTSTRAP: Final = f"""\
import sys
sys.path[:] = filter(None, sys.path)
try:
 from graft.version import __version__ as version
 if version not in VERSIONS:
  sys.stderr.write("this job needs Graft {__version__}, but found %s\\n" % version); sys.exit({WRONG_VERSION})
 from graft.executors.jobs.process import main
except (ImportError, SyntaxError) as error:
 sys.stderr.write("%s cannot import Graft: %s\\n" % (sys.executable, error)); sys.exit({NO_GRAFT})
main()"""
"""Any Python can run this, so that a wrong installation has a distinct exit code."""
_CURRENT_BOOTSTRAP: Final = _BOOTSTRAP.replace("VERSIONS", repr([__version__]))
_UPGRADE_BOOTSTRAP: Final = _BOOTSTRAP.replace("VERSIONS", repr([__version__, PREVIOUS_RELEASE]))

_INSTALL: Final = f"install graft-flow=={__version__} there, or change the executor's `python`"
_EXPLANATIONS: Final = {
    NO_REQUEST: "the job did not find its request: `store` must name the same storage on every machine",
    NO_STORE: "the job cannot use the job store: check that `store` is mounted there, or that the job has credentials "
    "and the extra `object-storage`",
    WRONG_VERSION: f"the job's interpreter has another version of Graft: {_INSTALL}",
    NO_GRAFT: f"the job's interpreter cannot import Graft: {_INSTALL}",
    127: "the job's interpreter was not found: set the executor's `python`",
}


def runner_command(python: str, store: str, owner: str, key: str, *, is_upgrading: bool = False) -> tuple[str, ...]:
    """Return the command that runs one job. During an upgrade, it accepts `PREVIOUS_RELEASE` too."""
    return (python, "-c", _UPGRADE_BOOTSTRAP if is_upgrading else _CURRENT_BOOTSTRAP, store, owner, key)


def reusable_command(command: Sequence[str]) -> tuple[tuple[str, ...], tuple[str, ...]] | None:
    """Split a runner's command into that of a reusable runner and the job's arguments. Return None for any other.

    A reusable runner reads one line `{"arguments": […], "variables": {…}}` per job, and writes a line with its exit
    code. It exits at the end of its input, or on SIGTERM.
    """
    is_runner = tuple(command[1:3]) in (("-c", _CURRENT_BOOTSTRAP), ("-c", _UPGRADE_BOOTSTRAP))
    return (tuple(command[:3]), tuple(command[3:])) if is_runner else None


def explain_exit(exit_code: int | None) -> str:
    """Return why a runner exited without an outcome, or an empty string if the code does not tell."""
    return _EXPLANATIONS.get(exit_code or 0, "")
