"""The messages that are encoded without protobuf agree with `graft.proto`."""

import pytest

from graft.transport import bare_messages as bare
from graft.transport.health import HealthCheckRequest, HealthCheckResponse
from graft.transport.proto import graft_pb2 as pb

pytestmark = pytest.mark.pure


def sample(field, size):
    if field.message_type is not None and field.message_type.GetOptions().map_entry:
        return {"": sample(field.message_type.fields[1], 0), "é": sample(field.message_type.fields[1], size)}
    if field.message_type is not None:
        return {inner.name: sample(inner, size) for inner in field.message_type.fields}
    value = {
        field.TYPE_STRING: "é" * size,
        field.TYPE_BYTES: b"\xff" * size,
        field.TYPE_BOOL: True,
        field.TYPE_DOUBLE: size / 4,
        field.TYPE_SINT32: -size,
        field.TYPE_UINT32: size,
        field.TYPE_UINT64: 2**64 - 1 - size,
    }[field.type]
    return [value, value] if field.name in ("excluded", "changed_fields") else value


@pytest.mark.parametrize("size", [0, 1, 127, 128, 20_000])
def test_every_field_of_a_start_is_encoded_as_protobuf_does(size):
    fields = {field.name: sample(field, size) for field in pb.StartRequest.DESCRIPTOR.fields}
    assert pb.StartRequest.FromString(bare.encode_message(bare.START_REQUEST, fields)) == pb.StartRequest(**fields)


@pytest.mark.parametrize(
    ("table", "message"),
    [
        (bare.HEALTH_CHECK_REQUEST, HealthCheckRequest),
        (bare.GET_REQUEST, pb.GetRequest),
        (bare.START_REPLY, pb.StartReply),
        (bare.RUN_OUTCOME, pb.RunOutcome),
        (bare.CLUSTER_STATUS, pb.ClusterStatus),
        (bare.DEPLOYMENT_SUMMARY, pb.DeploymentSummary),
        (bare.HEALTH_CHECK_RESPONSE, HealthCheckResponse),
    ],
)
def test_the_tables_have_the_numbers_of_the_schema(table, message):
    for key, value in table.items():
        name, number = (key, value[0]) if isinstance(key, str) else (value, key)
        assert message.DESCRIPTOR.fields_by_name[name].number == number


def test_a_reply_is_decoded_without_the_fields_of_later_releases():
    data = pb.StartReply(run_id="r" * 300, created=False).SerializeToString()
    later = pb.StartRequest(wait_seconds=1.5, nonce=2**63, tenant="t").SerializeToString()
    assert bare.decode_message(bare.START_REPLY, later + data) == {"run_id": b"r" * 300, "created": 0}


@pytest.mark.parametrize("data", [b"\x0a", b"\x0a\x05abc", b"\x08\xff", b"\x0b", b"\x09\0"])
def test_a_malformed_reply_is_refused(data):
    with pytest.raises(ValueError, match="a message"):
        bare.decode_message(bare.START_REPLY, data)
