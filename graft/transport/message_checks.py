"""The checks of protobuf messages for the bytes that only release 3d910dd produces. See `compatibility`."""

from __future__ import annotations

import re
from typing import Any, Final

from google.protobuf.unknown_fields import UnknownFieldSet
from grpclib.encoding.proto import ProtoCodec

from graft.errors import UsageError
from graft.transport.compatibility import describe_release, old_server_error
from graft.transport.proto import graft_pb2 as pb

_NESTED_FIRST_FIELD: Final = re.compile(rb"\n[\x80-\xff]*[\x00-\x7f]\n")  # field 1, a length, field 1 again
_TIMESTAMP: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:")


def check_get_request(request: pb.GetRequest) -> None:
    """Raise UsageError if field 3 is the former `bool summary_only`, which does not parse as `string around`."""
    if any(field.field_number == request.AROUND_FIELD_NUMBER for field in UnknownFieldSet(request)):
        raise UsageError(describe_release("this client"), hint="upgrade the client")


class ReplyCodec(ProtoCodec):
    """A client codec that raises UsageError for replies that it would otherwise misread."""

    def decode(self, data: bytes, message_type: Any) -> Any:
        if message_type is pb.RunView and _NESTED_FIRST_FIELD.match(data):  # a summary in place of the run id
            raise old_server_error()
        reply: Any = super().decode(data, message_type)
        if message_type is pb.ListReply and any(run.started_at and not run.generation for run in reply.runs[:1]):
            raise old_server_error()  # generations count from 1, and this one is in the next field
        if message_type is pb.LogLine and _TIMESTAMP.match(reply.path):  # `time` and `path` are swapped
            raise old_server_error()
        return reply
