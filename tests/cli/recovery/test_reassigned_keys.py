"""A retry or an upgrade that gives the idempotency key of one map item to another leaves a notice."""

import json
from pathlib import Path

import pytest

# Like a service, the command ignores a key that it has seen.
SHIP = """run = 'test -e "key-$GRAFT_IDEMPOTENCY_KEY" || echo $X | tee "key-$GRAFT_IDEMPOTENCY_KEY" >> shipped'"""
FLOW = """[nodes]
pick = { run = "cat items", output = "json" }
ship = { for_each = "${ pick.out }", %s }
verify = { needs = ["ship"], run = "test ! -e broken" }
"""
PLAIN = 'run = "true"'
UNDOABLE = 'run = "true", undo.run = "true"'
NOTICE = "idempotency keys follow positions"


@pytest.fixture
def rerun(graft, write):
    def run_generations(keys, *generations):
        write("flow.toml", FLOW % keys)
        for number, items in enumerate(generations):
            write("items", json.dumps(list(items)))
            result = graft("retry", "r", "--from", "pick") if number else graft("run", "flow.toml", "--id", "r")
            Path("broken").unlink(missing_ok=True)
        assert result.code == 0, result.err
        return result.err

    return run_generations


def test_an_item_that_a_service_has_discarded_stays_in_the_inbox(graft, rerun):
    summary = rerun(SHIP + ', env.X = "${ item }"', "ab", "ac")
    assert sorted(Path("shipped").read_text().split()) == ["a", "b"]
    assert NOTICE in summary
    assert "position 1 " in graft("inbox", "--json").out
    assert graft("dismiss", "r").code == 0
    assert NOTICE not in graft("inbox", "--json").out


@pytest.mark.parametrize(
    ("keys", "generations"),
    [
        (PLAIN, ["ab", "ba"]),
        (PLAIN, ["ab", "a", "ac"]),
        (UNDOABLE, ["ab", "ac"]),
        ('nodes.inner.run = "true"', ["a", "b"]),
        ('each_key = "${ index }", nodes.inner = { for_each = ["${ item }"], as = "part", run = "true" }', ["a", "b"]),
    ],
)
def test_a_reassigned_key_is_reported(rerun, keys, generations):
    assert NOTICE in rerun(keys, *generations)


@pytest.mark.parametrize(
    ("keys", "items"),
    [
        (PLAIN, "abc"),
        (PLAIN, "a"),
        (PLAIN + ', each_key = "${ item }"', "ca"),
        (PLAIN + ', effect = "pure"', "ca"),
        ('value = "${ item }"', "ca"),
    ],
)
def test_a_harmless_change_is_not_reported(rerun, keys, items):
    assert NOTICE not in rerun(keys, "ab", items)


def test_undone_items_are_not_reported_since_their_positions_get_new_keys(rerun):
    Path("broken").touch()
    assert NOTICE not in rerun(UNDOABLE, "ab", "ca")


def test_an_upgrade_is_reported_too(graft, write):
    flow = '[nodes]\nship = { for_each = ["a"], run = "true" }'
    graft("run", str(write("flow.toml", flow)), "--id", "r")
    assert NOTICE in graft("upgrade", "r", "--to", str(write("flow.toml", flow.replace('"a"', '"b"')))).err
