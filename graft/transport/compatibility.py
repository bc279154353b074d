"""Detection of peers from release 3d910dd, which used some protobuf field numbers differently.

That release sends no protocol version with its calls, so each check looks for bytes that only it can produce. Its
`List`, `LogMerger`, `StartMany` and full `Get` requests are identical to current ones: a server cannot recognize those.
"""

from __future__ import annotations

import re
from typing import Any, Final

from google.protobuf.unknown_fields import UnknownFieldSet
from grpclib.encoding.proto import ProtoCodec

from graft.errors import GraftError, UsageError
from graft.transport.proto import graft_pb2 as pb
from graft.transport.statuses import decode_error

RELEASE: Final = "3d910dd"
RELEASE_CLUSTER_VERSION: Final = 1
INCOMPATIBLE: Final = "incompatible_release"  # the reason in the audit log
UPGRADE_CLUSTER: Final = "stop all members, upgrade each of them, and start them again"

_NESTED_FIRST_FIELD: Final = re.compile(rb"\n[\x80-\xff]*[\x00-\x7f]\n")  # field 1, a length, field 1 again
_TIMESTAMP: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:")


def _describe(peer: str) -> str:
    return f"{peer} runs Graft release {RELEASE}, whose protocol is incompatible with later releases"


def _old_server() -> UsageError:
    return UsageError(_describe("the server"), hint=f"use a client of that release, or {UPGRADE_CLUSTER}")


def member_conflict(member: str, version: int, own_version: int) -> str | None:
    """Explain why `member` cannot share a cluster with this one, given the newest cluster version of each."""
    if version == RELEASE_CLUSTER_VERSION < own_version:
        return f"{_describe(f'member {member}')}: {UPGRADE_CLUSTER}"
    return None


def check_get_request(request: pb.GetRequest) -> None:
    """Raise UsageError if field 3 is the former `bool summary_only`, which does not parse as `string around`."""
    if any(field.field_number == request.AROUND_FIELD_NUMBER for field in UnknownFieldSet(request)):
        raise UsageError(_describe("this client"), hint="upgrade the client")


def missing_method(address: str) -> UsageError:
    """Return the error for the gRPC status UNIMPLEMENTED."""
    return UsageError(
        f"{address}: Method not found: the server runs an older Graft release, or is not Graft",
        hint=f"upgrade the server to use namespaces and other new features; {RELEASE} needs a client of its release",
    )


def start_error(reply: pb.StartReply) -> GraftError | None:
    """Return the error in a `StartMany` reply. It is a msgpack map, and used to be a protobuf message."""
    if not reply.error:
        return None
    return _old_server() if reply.error.startswith(b"\n") else decode_error(reply.error)


class ReplyCodec(ProtoCodec):
    """A client codec that raises UsageError for replies that it would otherwise misread."""

    def decode(self, data: bytes, message_type: Any) -> Any:
        if message_type is pb.RunView and _NESTED_FIRST_FIELD.match(data):  # a summary in place of the run id
            raise _old_server()
        reply: Any = super().decode(data, message_type)
        if message_type is pb.ListReply and any(run.started_at and not run.generation for run in reply.runs[:1]):
            raise _old_server()  # generations count from 1, and this one is in the next field
        if message_type is pb.LogLine and _TIMESTAMP.match(reply.path):  # `time` and `path` are swapped
            raise _old_server()
        return reply
