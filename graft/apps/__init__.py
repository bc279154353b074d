"""`graft.App`, which makes the user's own process a worker, and otherwise leaves that process as it is.

`sdk` starts runs and waits for them, and this package runs their steps. Unlike the worker of a member (`graft.worker`),
an app already has its code, and connects to a member to receive attempts.

The member's side is `graft.dispatch.apps`. See docs/internals/apps.md and docs/internals/app-workers.md.
"""

import logging

# Users configure this logger by its name, so the name does not follow the package's.
logger = logging.getLogger("graft.app")
