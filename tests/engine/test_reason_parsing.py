"""Stored reasons are spelled out here, because their kinds decide how old logs replay."""

from datetime import UTC, datetime
from itertools import permutations
from typing import get_args

import pytest

from graft.reasons import KINDS, SUBKINDS, Kind, Subkind, parked_paths, parse_reason


def test_a_reason_has_at_most_one_kind_and_subkind():
    for table in (KINDS, SUBKINDS):
        assert [pair for pair in permutations(table, 2) if pair[0].startswith(pair[1])] == []


def test_every_kind_and_subkind_can_be_parsed():
    reasons = [parse_reason(prefix) for prefix in ("", *KINDS, *SUBKINDS)]
    assert {reason.kind for reason in reasons} == set(get_args(Kind))
    assert {reason.subkind for reason in reasons} == set(get_args(Subkind))


@pytest.mark.parametrize(
    ("text", "fields"),
    [
        ("signal: paid", {"kind": "signal", "subkind": "", "detail": "paid", "awaits_answer": True}),
        ("signal: request:quote", {"kind": "signal", "subkind": "request", "detail": "request:quote"}),
        ("approval: signal: go?", {"kind": "approval", "detail": "signal: go?", "awaits_answer": True}),
        ("on b", {"kind": "placed", "member": "b"}),
        ("is delayed until 2030-01-02 03:04:05 UTC", {"due": datetime(2030, 1, 2, 3, 4, 5, tzinfo=UTC)}),
        ("taken from an earlier run", {"kind": "cached", "warning": ""}),
        ("taken from r/a, 1s old; warning: x has changed", {"kind": "cached", "warning": "x has changed"}),
        ("gave up after 3 attempts: exit.1", {"kind": "gave_up", "error": ("exit.1", ""), "error_type": "exit.1"}),
        ("gave up on an exception: KeyError", {"subkind": "parked_by_exception", "error_type": ""}),
        ("it may have happened: lost_member: a: b", {"error": ("lost_member", "a: b"), "is_lost": True}),
        ("python.OSError: gave up", {"kind": "other", "error_type": "python.OSError", "member": "", "due": None}),
        ("unplaceable: no worker of the app a serves the queue e-mail (x)", {"unserved_queue": "e-mail"}),
        ("paused by a forced failover: a message waits for `graft choose-keys`", {"subkind": "needs_keys"}),
        ("paused by ann: by a forced failover: a message waits for `graft choose-keys`", {"subkind": ""}),
    ],
)
def test_fields(text, fields):
    reason = parse_reason(text)
    assert {name: getattr(reason, name) for name in fields} == fields


def test_a_cache_hit_names_exactly_one_step():
    reason = parse_reason("taken from r/load_all, 1s old")
    assert reason.is_cached_from("r", "load_all")
    assert not reason.is_cached_from("r", "load")


def test_parked_steps_are_found_among_the_waits_of_a_run():
    assert parked_paths("a: signal: go; b[1]: gave up after 2 attempts: exit.1") == ["b[1]"]
