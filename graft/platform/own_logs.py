"""The files behind Graft's own standard output and error, as in `graft run > run.log`.

They change throughout a run, so a step that names their directory would never be current.
"""

import os
from contextlib import suppress
from functools import cache
from typing import Final

from graft.platform.files import descriptor_path

VARIABLE: Final = "GRAFT_OWN_LOGS"
"""The variable by which a command passes its logs to the processes that run its steps, one path per line."""


@cache
def own_logs() -> frozenset[str]:
    """Return their resolved paths. The first call must precede any redirection of the descriptors."""
    paths = os.environ.get(VARIABLE, "").splitlines()
    for descriptor in (1, 2):
        with suppress(OSError):
            paths.append(descriptor_path(descriptor))
    return frozenset(filter(os.path.isfile, paths))


def is_own_log(path: str) -> bool:
    logs = own_logs()
    has_same_name = any(os.path.basename(log) == os.path.basename(path) for log in logs)
    return has_same_name and os.path.realpath(path) in logs
