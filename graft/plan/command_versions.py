"""The cluster versions of the commands for which a client has a method.

The engine's commands declare them, and a client names them if a member is too old to know the method's RPC.
"""

from typing import Final

BACKFILLS_SINCE: Final = 11
DEPLOYMENTS_SINCE: Final = 11
AUDIT_SINCE: Final = 11
QUOTAS_SINCE: Final = 11
RECEIPTS_SINCE: Final = 11
QUEUE_PAUSES_SINCE: Final = 15
