"""Today's messages against the frozen schema of the previous release's protocol of apps."""

from pathlib import Path

import pytest

from graft.errors import UsageError
from graft.worker.hosts import app_wire
from tests.compatibility.releases import PREVIOUS_PROTOCOL
from tests.compatibility.worker_protocol import describe_protocol

pytestmark = pytest.mark.pure

# The records are shared with a member's own hosts. List here the additions that only those need: raising the version
# for them would make a new worker refuse the previous release's server.
UNUSED_BY_APPS = (
    ":has_commands ",
    ":reports_appends ",
    "Outcome field appended ",
    "CacheHit field follows_change ",
    "ParamHistory field 2:",
)
# An older worker ignores these, and so keeps its earlier rules. An older member omits them.
OPTIONAL_FOR_APPS = (":has_guard_rules ", "ErrorRecord field members ", "Activation field is_bug ")
RELEASED = (Path(__file__).parent / "protocol" / f"{PREVIOUS_PROTOCOL}.txt").read_text().splitlines()


def used_by_apps(lines):
    return [line for line in lines if not any(name in line for name in UNUSED_BY_APPS + OPTIONAL_FOR_APPS)]


def fields_of(lines):
    """Return whether each field is required, and its alternative types, by sender, record and key."""
    rows = [line.split() for line in lines if " field " in line]
    return {
        (sender, record, key): (presence == "required", set(types.split("|")))
        for sender, record, _, key, presence, types in rows
    }


def test_the_first_change_after_a_release_raises_the_version():
    if app_wire.VERSION <= PREVIOUS_PROTOCOL:
        assert used_by_apps(describe_protocol()) == used_by_apps(RELEASED)


def test_released_fields_keep_their_position_and_type():
    current = fields_of(describe_protocol())
    for field, (was_required, released_types) in fields_of(RELEASED).items():
        is_required, types = current[field]
        assert is_required == was_required, field
        if field[0] == "member":
            assert types <= released_types, f"an older worker cannot read {field}"
        else:
            assert types >= released_types, f"the member cannot read an older worker's {field}"


def test_released_records_remain_and_their_new_fields_do_no_harm():
    current = describe_protocol()
    assert {line for line in RELEASED if line.endswith("unknown fields")} <= set(current)
    records = {tuple(line.split()[:2]) for line in RELEASED}
    fields = fields_of(current)
    for sender, record, key in fields.keys() - fields_of(RELEASED).keys():
        if (sender, record) in records:
            is_required, _ = fields[sender, record, key]
            assert not is_required, f"{record} needs a default for {key}"
            is_rejected = sender == "member" and f"member {record} rejects unknown fields" in RELEASED
            assert not is_rejected, f"an older worker rejects {key} in {record}"


def test_a_member_accepts_only_the_previous_release_and_its_own():
    assert app_wire.check_version(PREVIOUS_PROTOCOL) is None
    with pytest.raises(UsageError):
        app_wire.check_version(PREVIOUS_PROTOCOL - 1)


@pytest.mark.parametrize(("offset", "step"), [(1, "on the members first"), (-1, "upgrade the app")])
def test_a_refusal_names_the_side_to_upgrade(offset, step):
    with pytest.raises(UsageError) as refusal:
        app_wire.check_version(app_wire.VERSION + offset)
    assert step in refusal.value.hint
