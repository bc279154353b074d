"""Retries that change a map's items while the earlier items' effects remain."""

from __future__ import annotations

from pathlib import Path

import pytest

STEP = 'run = "echo $X $GRAFT_IDEMPOTENCY_KEY >> log", env.X = "${ item }"'
UNDO = 'undo.run = "echo $X $GRAFT_UNDOES_KEY >> undone"'
KEYED = 'each_key = "${ item }", '


@pytest.fixture
def rerun(graft, write):
    def run_twice(node, items, rest=""):
        head = '[nodes]\nfind = { run = "cat items", output = "lines" }\n'
        write("flow.toml", head + f'm = {{ for_each = "${{ find.out }}", {node} }}\n{rest}')
        write("items", "x\ny")
        assert graft("run", "flow.toml", "--id", "r").code == 0
        write("items", "\n".join(items))
        write("log", "")
        return graft("retry", "r", "--from", "find")

    return run_twice


def lines(name):
    return sorted(Path(name).read_text().splitlines())


@pytest.mark.parametrize("items", ["a", "ab", "axy"])
@pytest.mark.parametrize("is_group", [False, True])
def test_the_new_items_run_under_their_own_keys(graft, rerun, items, is_group):
    node = f"nodes.s = {{ {STEP}, {UNDO} }}" if is_group else f"{STEP}, {UNDO}"
    assert rerun(KEYED + node, items).code == 0
    assert lines("log") == [f"{item} r:m[{item}]{'/s' * is_group}" for item in items]
    assert graft("events", "r").code == 0


@pytest.mark.parametrize(("keyed", "keys"), [("", "01"), (KEYED, "xy")])
def test_removed_item_is_still_undone(graft, rerun, keyed, keys):
    assert rerun(f"{keyed}{STEP}, {UNDO}", "x", 'last = { needs = ["m"], run = "grep y items" }').code == 1
    assert lines("undone") == [f"x r:m[{keys[0]}]", f"y r:m[{keys[1]}]"]
    assert graft("show", "r").code == 0


@pytest.mark.parametrize("keyed", ["", KEYED])
@pytest.mark.parametrize("node", [f'{STEP}, effect = "once"', f'nodes.s = {{ {STEP}, effect = "once" }}'])
def test_a_once_item_does_not_run_again_at_another_position(graft, write, rerun, keyed, node):
    for result in (rerun(keyed + node, "axy"), graft("retry", "r")):
        assert (result.code, "may run only once" in result.err, lines("log")) == (1, True, [])
    write("items", "x\ny\na")
    assert graft("retry", "r", "--from", "find").code == 7
    assert [line[0] for line in lines("log")] == ["a"]
