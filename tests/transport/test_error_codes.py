"""The codes of usage errors cross the wire, and are inferred for servers that send none."""

import msgspec
import pytest

from graft.errors import ErrorCode, RunConflict
from graft.transport.statuses import decode_error, encode_error


@pytest.mark.parametrize("code", [*ErrorCode, "from_a_newer_server"])
def test_a_code_survives_the_wire_whatever_the_message(code):
    trailer = encode_error(RunConflict("reworded", code=code))
    assert decode_error(trailer).code == code
    # Older clients decode the trailer with this type.
    assert msgspec.msgpack.decode(trailer, type=dict[str, str | int | bool | None])["message"] == "reworded"


def test_the_message_of_a_server_that_sends_codes_is_not_matched():
    assert decode_error(encode_error(RunConflict("run r already uses this plan"))).code == ""
