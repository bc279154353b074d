"""The dependencies of a result on the values that it contains: the project's location, and credentials.

Neither counts otherwise, since each checkout has its own path and tokens rotate. But a launcher that holds the path
would run another checkout's code, and a configuration file that holds a password would deploy the old one. Most steps
only pass through `$PWD` or log in, so what decides is whether the value occurs in the output. Everything here blocks.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from graft.ids import KeyParts
from graft.plan.calls import is_function
from graft.worker.cache.inherited_variables import is_credential
from graft.worker.cache.values import CREDENTIAL_PREFIX, LOCATION_PREFIX, digest_of
from graft.worker.files.access import AbandonFlag
from graft.worker.files.content_search import ContentSearch

if TYPE_CHECKING:
    from graft.worker.attempt import RunningAttempt

_IN_FILES: Final = f"{LOCATION_PREFIX}files"
_IN_RESULT: Final = f"{LOCATION_PREFIX}result"  # Whether that is read is decided on lookup, since the flow may change.


class EmbeddedValues:
    """The search of the output of a step that is about to run. `roots` are its project's directories."""

    def __init__(self, attempt: RunningAttempt, roots: Sequence[str], variables: Mapping[str, str]) -> None:
        self._attempt = attempt
        self._variables = variables
        self._paths = {root.rstrip("/") for root in roots} - {""}
        logical = os.environ.get("PWD")  # A shell prints the path by which the user came, with its links.
        if logical and os.path.realpath(logical) in self._paths:
            self._paths.add(logical)
        # A stored file may be gone when the step ends, so it is searched while it is stored.
        credentials = (value for name, value in variables.items() if is_credential(name))
        attempt.files.search = self._stored = ContentSearch([*self._paths, *credentials])

    def location_entries(self, result: bytes, outputs: Iterable[str], abandoned: AbandonFlag) -> KeyParts:
        """Return the entries that tie a result to this directory. The step has written the `outputs`."""
        assignment = self._attempt.assignment
        search = ContentSearch(self._paths)
        # A copy of a shared directory has the outputs too, whereas each run of a bundle starts without them.
        search.read_files(outputs if assignment.workspace.is_shared else (), abandoned)
        names = [_IN_FILES] if search.found or self._stored.found & self._paths else []
        if ContentSearch(self._paths).read(result):
            names.append(_IN_RESULT)
        return tuple((name, _digest_location(self._attempt)) for name in names)

    def credential_entries(
        self, result: bytes, names: Iterable[str], written: Iterable[str], abandoned: AbandonFlag
    ) -> KeyParts:
        """Return the entries for the credentials among the `names` in the step's sources."""
        values = {name: self._variables.get(name, "") for name in sorted(filter(is_credential, names))}
        search = ContentSearch(values.values())
        search.read(result)
        search.read_files(written, abandoned)
        found = search.found | self._stored.found
        # The output may have a blank where the value belongs. But a job lacks much that its member has.
        if not self._attempt.resources.settings.is_job:
            found.add("")
        return tuple(
            (CREDENTIAL_PREFIX + name, _digest_value(value)) for name, value in values.items() if value in found
        )


def find_changed_value(attempt: RunningAttempt, dependencies: KeyParts, variables: Mapping[str, str]) -> str:
    """Return why a cached result contains an outdated value, or ""."""
    assignment = attempt.assignment
    # Graft cannot see whether Python code uses a result.
    is_read = bool(assignment.dataflow.read_paths) or assignment.is_awaited or is_function(assignment.node)
    for entry, digest in dependencies:
        if entry == _IN_FILES or (entry == _IN_RESULT and is_read):
            if digest != _digest_location(attempt):
                return "its cached output contains the path of another directory"
        elif entry.startswith(CREDENTIAL_PREFIX):
            name = entry.removeprefix(CREDENTIAL_PREFIX)
            if is_credential(name) and digest != _digest_value(variables.get(name, "")):
                return f"${name} had changed"
    return ""


def _digest_location(attempt: RunningAttempt) -> bytes:
    return _digest_value(os.path.realpath(attempt.assignment.base))


def _digest_value(value: str) -> bytes:
    return digest_of(ascii(value))
