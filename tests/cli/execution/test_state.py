"""End-to-end tests of `[state]`: step updates, expression reads and rollback on retry."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from tests.support.commands import Graft

FLOW = """
    graft = 1
    name = "sum"
    [state]
    total = { type = "int", reduce = "add" }
    names = { type = "list[string]", reduce = "append" }
    last = { type = "string" }
    [nodes.first]
    run = 'echo "{\\"total\\": 1, \\"names\\": \\"first\\"}" > "$GRAFT_STATE"'
    [nodes.many]
    needs = ["first"]
    for_each = [10, 20]
    max_parallel = 1
    run = '''
    test -e "ok$N"
    echo "{\\"total\\": $N, \\"names\\": \\"many\\", \\"last\\": \\"$SO_FAR\\"}" > "$GRAFT_STATE"
    '''
    env = { N = "${ item }", SO_FAR = "${ state.total }" }
    [outputs]
    total = "${ state.total }"
    last = "${ state.last or '' }"
    [on.success]
    run = 'echo "$TOTAL" > told'
    env = { TOTAL = "${ state.total }" }
"""


def test_accumulated_state_is_correct_after_retry(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("flow.toml", FLOW)
    (tmp_path / "ok10").touch()
    assert graft("run", "flow.toml", "--id", "one").code == 1
    shown = json.loads(graft("show", "one", "--json").out.splitlines()[0])
    assert shown["state"] == {"total": 11, "names": ["first", "many"], "last": "1"}
    (tmp_path / "ok20").touch()
    result = graft("retry", "one")
    assert json.loads(result.out) == {"total": 31, "last": "11"}
    assert (tmp_path / "told").read_text() == "31\n"
    result = graft("retry", "one", "--from", "many")  # discards the items' earlier updates
    assert json.loads(result.out) == {"total": 31, "last": "11"}
    assert '{"total": 31, "names": ["first", "many", "many"], "last": "11"}' in graft("show", "one").out


def test_loop_condition_can_read_state(graft: Graft, write: Any) -> None:
    write(
        "flow.toml",
        """
        graft = 1
        [state.rounds]
        default = 0
        reduce = "add"
        [nodes.poll]
        run = 'echo "{\\"rounds\\": 1}" > "$GRAFT_STATE"'
        repeat = { until = "state.rounds == 3", max = 5 }
        [outputs]
        rounds = "${ state.rounds }"
        """,
    )
    result = graft("run", "flow.toml")
    assert json.loads(result.out) == {"rounds": 3}
    assert "warning" not in result.err
