"""The table that connects the methods of `Service` and `Membership` to the unary RPCs of `graft.proto`.

Both ends derive their pass-through code from it: `graft.client.client.remote` implements a method of `graft.Client`,
and `graft.service.grpc_adapter` a handler. Either end may be written by hand instead, if it has more to do.

- An argument travels in the request field of the same name, unless the row renames it.
- The client fills `read` and `environment`, if the request has them.
- A record travels as its own message. A scalar or a sequence is the first field of the reply.

Streams, and RPCs that have their own paging or retry logic, are not listed. Roles are declared in `graft.proto`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import attrs
from google.protobuf.message import Message

from graft.api.resources import QUEUES_SINCE
from graft.api.wire import RECORDS, pack, unpack
from graft.plan.apps import APPS_SINCE
from graft.plan.calls import ASYNC_FLOWS_SINCE
from graft.plan.command_versions import (
    AUDIT_SINCE,
    BACKFILLS_SINCE,
    DEPLOYMENTS_SINCE,
    QUEUE_PAUSES_SINCE,
    QUOTAS_SINCE,
    RECEIPTS_SINCE,
)
from graft.plan.peers import PEERS_SINCE

FINAL_FILES_SINCE: Final = 17


@attrs.frozen
class Rpc:
    """The RPC that carries a method."""

    service: str
    name: str
    renamed: Mapping[str, str] = attrs.field(factory=dict)  # the request field, by parameter
    since: int = 0  # the cluster version that the client reports as required if a member does not know the RPC
    is_slow: bool = False  # may take several rounds of consensus, so it gets a longer timeout

    def field(self, parameter: str) -> str:
        """Return the request field that carries a parameter."""
        return self.renamed.get(parameter, parameter)


RPCS: Final = {
    # Runs
    "get": Rpc("Workflows", "Get"),
    "summary": Rpc("Workflows", "Summary"),
    "resolve_alias": Rpc("Workflows", "ResolveAlias", since=PEERS_SINCE),
    "step": Rpc("Workflows", "Step"),
    "progress": Rpc("Workflows", "Progress"),
    "published": Rpc("Workflows", "Published", since=ASYNC_FLOWS_SINCE),
    "stream_page": Rpc("Workflows", "ReadStream", since=ASYNC_FLOWS_SINCE),
    "reply": Rpc("Workflows", "Reply", since=ASYNC_FLOWS_SINCE),
    "wait_many": Rpc("Workflows", "WaitMany", since=PEERS_SINCE),
    "log_slices": Rpc("Workflows", "SliceLogs"),
    "artifacts": Rpc("Workflows", "Artifacts"),
    "final_files": Rpc("Workflows", "FinalFiles", since=FINAL_FILES_SINCE),
    "read_final_file": Rpc("Workflows", "ReadFinalFile", since=FINAL_FILES_SINCE),
    "inbox": Rpc("Workflows", "Inbox"),
    "queues": Rpc("Workflows", "Queues", since=QUEUES_SINCE),
    "resources": Rpc("Workflows", "Resources"),
    "remove": Rpc("Workflows", "Remove"),
    "cached": Rpc("Workflows", "Cached"),
    "uncache": Rpc("Workflows", "Uncache"),
    # Replay checks
    "check_run": Rpc("Workflows", "CheckRun", since=APPS_SINCE, is_slow=True),
    "replay_outline": Rpc("Workflows", "OutlineReplay", since=APPS_SINCE),
    "trial_input": Rpc("Workflows", "ReadTrial", since=APPS_SINCE),
    # Schedules
    "schedules": Rpc("Workflows", "Schedules"),
    "set_schedules": Rpc("Workflows", "SetSchedules"),
    "remove_schedules": Rpc("Workflows", "RemoveSchedules", {"names": "schedules"}),
    "pause_schedule": Rpc("Workflows", "PauseSchedule", {"name": "schedule"}),
    "trigger_schedule": Rpc("Workflows", "TriggerSchedule", {"name": "schedule"}),
    "backfill_schedule": Rpc("Workflows", "BackfillSchedule", {"name": "schedule"}, since=BACKFILLS_SINCE),
    # Deployments
    "deployments": Rpc("Workflows", "Deployments", since=DEPLOYMENTS_SINCE),
    "deployment": Rpc("Workflows", "Deployment", since=DEPLOYMENTS_SINCE),
    "deploy": Rpc("Workflows", "DeployFlow", since=DEPLOYMENTS_SINCE),
    "activate_version": Rpc("Workflows", "ActivateVersion", since=DEPLOYMENTS_SINCE),
    "remove_deployment": Rpc("Workflows", "RemoveDeployment", since=DEPLOYMENTS_SINCE),
    "apps": Rpc("Workflows", "Apps", since=APPS_SINCE),
    "workers": Rpc("Workflows", "Workers", since=APPS_SINCE),
    # Named queues
    "named_queues": Rpc("Workflows", "NamedQueues", since=QUEUE_PAUSES_SINCE),
    "pause_queue": Rpc("Workflows", "PauseQueue", {"name": "queue"}, since=QUEUE_PAUSES_SINCE),
    "resume_queue": Rpc("Workflows", "ResumeQueue", {"name": "queue"}, since=QUEUE_PAUSES_SINCE),
    # Access and accounting
    "tokens": Rpc("Workflows", "Tokens"),
    "create_token": Rpc("Workflows", "CreateToken"),
    "revoke_tokens": Rpc("Workflows", "RevokeTokens"),
    "save_receipt": Rpc("Workflows", "SaveReceipt", since=RECEIPTS_SINCE),
    "audit_page": Rpc("Workflows", "Audit", since=AUDIT_SINCE),
    "quota": Rpc("Workflows", "Quota", since=QUOTAS_SINCE),
    # Membership
    "status": Rpc("Cluster", "Status"),
    "members": Rpc("Cluster", "Members"),
    "regions": Rpc("Cluster", "Regions"),
    "add_member": Rpc("Cluster", "AddMember", is_slow=True),
    "set_role": Rpc("Cluster", "SetRole", is_slow=True),
    "transfer": Rpc("Cluster", "Transfer", is_slow=True),
    "drain": Rpc("Cluster", "Drain", is_slow=True),
    "advance_failover": Rpc("Cluster", "Failover", is_slow=True),
    "raise_version": Rpc("Cluster", "RaiseVersion", is_slow=True),
    "take_snapshot": Rpc("Cluster", "TakeSnapshot", is_slow=True),
    "key_status": Rpc("Cluster", "Keys"),
    "rotate_keys": Rpc("Cluster", "RotateKeys", is_slow=True),
}

_RECORDS_BY_NAME: Final = {record.__name__: record for record in RECORDS}


def encode_field(value: Any) -> Any:
    """Convert a record to its message, and return any other value unchanged."""
    return pack(value) if attrs.has(type(value)) else value


def decode_field(value: Any) -> Any:
    """Reverse `encode_field`."""
    return unpack(_RECORDS_BY_NAME[value.DESCRIPTOR.name], value) if isinstance(value, Message) else value


def encode_reply(message_type: Any, result: Any) -> Message:
    """Convert a method's result to a reply. A message is returned unchanged."""
    if result is None:
        return message_type()
    if isinstance(result := encode_field(result), Message):
        return result
    field = message_type.DESCRIPTOR.fields[0]
    return message_type(**{field.name: map(pack, result) if field.message_type else result})


def decode_reply(reply: Any) -> Any:
    """Reverse `encode_reply`. A sequence becomes a tuple."""
    if reply.DESCRIPTOR.name in _RECORDS_BY_NAME:
        return decode_field(reply)
    if not reply.DESCRIPTOR.fields:
        return None
    value = getattr(reply, reply.DESCRIPTOR.fields[0].name)
    return value if isinstance(value, str | bytes | int | float) else tuple(map(decode_field, value))
