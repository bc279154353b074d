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


@pytest.mark.parametrize(
    ("kind", "message", "fields", "code"),
    [
        ("RunConflict", "run r already uses this plan", None, "same_plan"),
        ("RunConflict", "this was a dry run: the upgrade passed its checks", None, "dry_run_passed"),
        ("RunConflict", "run r: run r2 has the key `deploy`: try again when that has ended", None, "key_held"),
        ("UsageError", "this member cannot do 'upgrade' with data to a run", None, "unsupported_operation"),
        ("UnknownRun", "run r has no step x", '{"path": "run r has no step x"}', "unknown_step"),
        ("UnknownRun", "no run r", None, ""),
        ("RunConflict", "run r: the run has ended", None, ""),
    ],
)
def test_the_code_is_inferred_for_an_older_server(kind, message, fields, code):
    trailer = msgspec.msgpack.encode({"type": kind, "message": message, "hint": None, "fields": fields})
    assert decode_error(trailer).code == code
