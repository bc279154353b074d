"""`item` and `index` belong to the scope where a Python flow reads them."""

import pytest

from graft.plan import plan_hash
from tests.support.flow_bodies import diagnostics_of, simulate_without_warnings, write_flow
from tests.support.python_flows import compile_python

HELPERS = """
def pairs(outer):
    return value("out", template("{}:{}", outer, item), for_each=["x", "y"])

def grid():
    with scope("rows", for_each=["a", "b"]) as rows:
        row = item
        echo.map(["x", "y"], row, name="out")
    return rows

@contextmanager
def players():
    with scope("players", for_each=["x", "y"]) as inner:
        yield inner, item

def path():
    return item + "!"

class Steps:
    def pairs(self):
        row = item + ""
        return echo.map(["x", "y"], row, name="out")
"""
OUTER_FIRST = [["a:x", "a:y"], ["b:x", "b:y"]]
INNER_FIRST = [["x:a", "y:a"], ["x:b", "y:b"]]
INNER = 'with scope("inner", for_each=["x", "y"]) as inner:\n    %s\nvalue("out", inner.column("echo"))'
IN_A_MAPPED_SCOPE = {
    "scope": ("row = item\n" + INNER % "cell = item; echo(row, cell)", OUTER_FIRST),
    "derived": ("row = item[:1]\n" + INNER % "echo(row, item)", OUTER_FIRST),
    "container": ("seen = {'row': [item]}\n" + INNER % "echo(seen['row'][0], item)", OUTER_FIRST),
    "expression": ("row = expression('item')\n" + INNER % "echo(row, expression('item'))", OUTER_FIRST),
    "package": ("row = graft.item\n" + INNER % "echo(row, graft.item)", OUTER_FIRST),
    "index": ("n = index\n" + INNER % "echo(n, index)", [["0:0", "0:1"], ["1:0", "1:1"]]),
    "map": ("row = item\necho.map(['x', 'y'], row, name='out')", INNER_FIRST),
    "map with both": ("row = item\necho.map(['x', 'y'], row, item, name='out')", OUTER_FIRST),
    "map with its own": ("echo.map(['x', 'y'], path(), index, name='out')", [["x!:0", "y!:1"]] * 2),
    "map over the item": ("row = item\necho.map([item], row, name='out')", [["a:a"], ["b:b"]]),
    "helper": ("pairs(item)", OUTER_FIRST),
    "method": ("Steps().pairs()", INNER_FIRST),
    "context manager": (
        "row = item\nwith players() as (inner, player):\n    echo(row, player)\nvalue('out', inner.column('echo'))",
        OUTER_FIRST,
    ),
    "loop": ("n = index\necho(n, index, name='out').repeat(until=index == 2, max=3)", ["0:2", "1:2"]),
    "until": ("n = index\necho(index, name='out').repeat(until=lambda _: index == n, max=3)", ["0:-", "1:-"]),
    "carry": (
        "n = index\nwith scope('s', carry={'k': 0}) as s:\n    s.k += n + 1\n"
        "s.repeat(until=index == 1, max=2)\nvalue('out', s.k)",
        [2, 4],
    ),
    "finally": (
        "n = index\nvalue('out', 0)\nwith finally_():\n    fail('wrong', when=n > 1)\n    value(n, for_each=[1])",
        [0, 0],
    ),
}


def unwrap(value):
    """Replace the outputs of each flow with its result."""
    if isinstance(value, dict):
        return unwrap(value["result"])
    return list(map(unwrap, value)) if isinstance(value, list) else value


def in_mapped_scope(body):
    lines = "".join(f"    {line}\n" for line in body.split("\n"))
    return f'with scope("outer", for_each=["a", "b"]) as outer:\n{lines}return outer.column("out")'


@pytest.mark.parametrize("name", IN_A_MAPPED_SCOPE)
def test_variable_keeps_its_scope_in_an_inner_map_or_loop(tmp_path, name):
    body, expected = IN_A_MAPPED_SCOPE[name]
    target = write_flow(tmp_path, in_mapped_scope(body), head=HELPERS)
    result = simulate_without_warnings(target, allowed=("GR612",))  # about the records that `unwrap` opens
    assert unwrap(result.outputs) == expected


def test_each_of_three_levels_is_readable(tmp_path):
    body = """
        with scope("a", for_each=[{"n": 1, "parts": [[3, 4]]}, {"n": 2, "parts": [[5]]}], each_key=item.n) as a:
            first, i = item, index
            with scope("b", for_each=item.parts) as b:
                second, j = item, index
                value("c", [first.n, fn.len(second), item, i, j, index], for_each=second)
            value("rows", b.column("c")[0])
        return a.column("rows")
    """
    expected = [[[1, 2, 3, 0, 0, 0], [1, 2, 4, 0, 0, 1]], [[2, 1, 5, 1, 0, 0]]]
    assert simulate_without_warnings(write_flow(tmp_path, body)).outputs == {"result": expected}


def test_helper_with_its_own_scopes_adds_nothing_to_their_results(tmp_path):
    result = simulate_without_warnings(write_flow(tmp_path, "return grid()", head=HELPERS))
    assert [list(row) for row in result.outputs["result"]] == [["out"], ["out"]]
    assert [row["out"][0]["result"] for row in result.outputs["result"]] == ["x:a", "x:b"]


def test_variable_that_nothing_hides_does_not_change_the_plan(tmp_path):
    bodies = ("row, n = item, index\nvalue('out', [row, n])", "value('out', [item, index])")
    assert len({plan_hash(compile_python(write_flow(tmp_path, in_mapped_scope(body))).plan) for body in bodies}) == 1


def test_item_is_not_available_in_a_later_scope(tmp_path):
    body = "with scope('a', for_each=[1]):\n    row = item\n    value(row)\nvalue(row, for_each=[2])"
    (error,) = diagnostics_of(write_flow(tmp_path, body))
    assert error.message == "this `item` was read in the scope `a`, and has no value outside it"


def test_flow_function_still_assigns_its_globals(tmp_path):
    body = "global N\nN = 5\nreturn value(item + current(), for_each=[1])"
    target = write_flow(tmp_path, body, head="N = 0\ndef current(): return N")
    assert simulate_without_warnings(target).outputs == {"result": [6]}
