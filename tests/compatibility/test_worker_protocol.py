"""Today's messages against the frozen schema of each released version of the protocol of apps."""

from pathlib import Path

import msgspec
import pytest

from graft.errors import UsageError
from graft.worker.hosts import app_wire, wire
from tests.compatibility.releases import PREVIOUS_PROTOCOL
from tests.compatibility.worker_protocol import describe_protocol

pytestmark = pytest.mark.pure
each_version = pytest.mark.parametrize("version", range(1, max(app_wire.VERSION, PREVIOUS_PROTOCOL + 1)))

# The records are shared with a member's own hosts, and only those need these additions. Raising the version for them
# would make a new worker refuse the previous release's server.
UNUSED_BY_APPS = (
    "MissingFile",
    ":fails_if_missing ",
    ":rereads_files ",
    ":is_finally ",
    "Outcome field missing_files ",
    "Outcome field written ",
    "CacheHit field later_nodes ",
    "CacheHit field is_superseded ",
)


def frozen_lines(version):
    return (Path(__file__).parent / "protocol" / f"{version}.txt").read_text().splitlines()


def fields_of(lines):
    """Return whether each field is required, and its alternative types, by sender, record and key."""
    rows = [line.split() for line in lines if " field " in line]
    return {
        (sender, record, key): (presence == "required", set(types.split("|")))
        for sender, record, _, key, presence, types in rows
    }


def test_the_first_change_after_a_release_raises_the_version():
    if app_wire.VERSION <= PREVIOUS_PROTOCOL:
        used = [line for line in describe_protocol() if not any(name in line for name in UNUSED_BY_APPS)]
        assert used == frozen_lines(PREVIOUS_PROTOCOL)


@each_version
def test_released_fields_keep_their_position_and_type(version):
    current = fields_of(describe_protocol())
    for field, (was_required, released_types) in fields_of(frozen_lines(version)).items():
        is_required, types = current[field]
        assert is_required == was_required, field
        if field[0] == "member":
            assert types <= released_types, f"an older worker cannot read {field}"
        else:
            assert types >= released_types, f"the member cannot read an older worker's {field}"


@each_version
def test_released_records_remain_and_their_new_fields_do_no_harm(version):
    released = frozen_lines(version)
    current = describe_protocol()
    assert {line for line in released if line.endswith("unknown fields")} <= set(current)
    records = {tuple(line.split()[:2]) for line in released}
    truncated = {message.__struct_config__.tag for message in app_wire.FIELD_COUNTS.get(version, ())}
    fields = fields_of(current)
    for sender, record, key in fields.keys() - fields_of(released).keys():
        if (sender, record) in records:
            is_required, _ = fields[sender, record, key]
            assert not is_required, f"{record} needs a default for {key}"
            is_rejected = sender == "member" and f"member {record} rejects unknown fields" in released
            assert record in truncated or not is_rejected, f"an older worker rejects {key} in {record}"


@pytest.mark.parametrize("version", range(1, app_wire.VERSION))
def test_an_older_worker_is_sent_exactly_the_fields_that_it_knows(version):
    released = fields_of(frozen_lines(version))
    reader = wire.FrameReader(msgspec.msgpack.Decoder())
    for message in app_wire.FIELD_COUNTS[version]:
        tag = message.__struct_config__.tag
        known = [key for sender, record, key in released if (sender, record) == ("member", tag)]
        labelled = message(*(f"{index}:{name}" for index, name in enumerate(message.__struct_fields__)))
        assert reader.feed(app_wire.frame(labelled, version)) == [[tag, *known]]


@each_version
def test_a_member_accepts_a_released_version(version):
    assert app_wire.check_version(version) is None


def test_a_later_worker_recognizes_the_refusal_of_this_member(monkeypatch):
    with pytest.raises(UsageError) as refusal:
        app_wire.check_version(app_wire.VERSION + 1)
    monkeypatch.setitem(app_wire.FIELD_COUNTS, app_wire.VERSION, {})
    monkeypatch.setattr(app_wire, "VERSION", app_wire.VERSION + 1)
    assert app_wire.is_from_older_member(refusal.value)
