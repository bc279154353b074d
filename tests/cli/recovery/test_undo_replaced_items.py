"""Items that a retry or an upgrade replaced in a map are still undone."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

UNDO = 'undo.run = "test ! -e fail-$X && echo $X >> undone"'
ITEM = f'run = "true", env.X = "${{ item }}", {UNDO}'
SHAPES = {
    "item": ITEM,
    "keyed": f'each_key = "${{ item }}", {ITEM}',
    "group": f"nodes.inner = {{ {ITEM} }}",
    "result": f'run = "echo $X", env.X = "${{ item }}", undo.env.X = "${{ book.out }}", {UNDO}',
    "python": 'run = "true", undo = { python = "cleanup:undo", with.x = "${ item }" }',
}
FLOW = """[nodes]
pick = { run = "cat items", output = "json" }
book = { for_each = "${ pick.out }", %s }
verify = { needs = ["book"], run = "test ! -e broken" }
"""


@pytest.fixture
def rerun(graft, write):
    def run_generations(generations, shape="item"):
        write("flow.toml", FLOW % SHAPES[shape])
        write("cleanup.py", f"def undo(x):\n with open('{Path.cwd()}/undone', 'a') as file: file.write(x + ' ')")
        for number, items in enumerate(generations):
            write("items", json.dumps(list(items)))
            if number == len(generations) - 1:
                Path("broken").touch()
            result = graft("retry", "r", "--from", "pick") if number else graft("run", "flow.toml", "--id", "r")
        return result

    return run_generations


def undone():
    return "".join(sorted(Path("undone").read_text().split()))


@pytest.mark.parametrize("shape", SHAPES)
def test_every_item_is_undone_once(rerun, shape):
    assert rerun(["ab", "ca", "dc"], shape).code == 1
    assert undone() == "abcd"


@pytest.mark.parametrize("generations", [("ab", "ba"), ("ab", "ab"), ("a", "b", "a")])
def test_an_item_that_runs_again_is_not_undone_twice(rerun, generations):
    assert rerun(generations).code == 1
    assert undone() == "ab"


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_failed_undo_continues_where_it_stopped(graft, rerun, is_cancelled):
    Path("fail-b").touch()
    result = rerun("abc")
    assert (result.code, undone()) == (3, "a")
    assert "the current item is not undone" in result.err
    Path("fail-b").unlink()
    if is_cancelled:
        graft("cancel", "r/book[0].undo")
    assert graft("retry", "r").code == 1
    assert undone() == "abc"


def test_an_item_that_an_upgrade_replaced_is_undone(graft, write):
    flow = f'[nodes]\nbook = {{ for_each = ["a"], {ITEM} }}\npause = {{ needs = ["book"], wait = "signal" }}'
    graft("run", str(write("flow.toml", flow)), "--id", "r")
    assert graft("upgrade", "r", "--to", str(write("flow.toml", flow.replace('"a"', '"b"')))).code == 3
    graft("cancel", "r")
    assert undone() == "ab"


@pytest.mark.parametrize("shape", ["item", "keyed", "group"])
def test_an_item_is_not_replaced_if_its_undo_inputs_were_too_large(graft, rerun, monkeypatch, shape):
    monkeypatch.setattr("graft.engine.driver.state.undo_inputs.MAX_BYTES", 10)
    result = rerun(["ab", "ac"], shape)
    assert (result.code, Path("undone").exists()) == (3, False)
    assert "`for_each` cannot replace book[" in result.err


def test_items_can_be_appended_if_undo_inputs_were_too_large(rerun, monkeypatch):
    monkeypatch.setattr("graft.engine.driver.state.undo_inputs.MAX_BYTES", 10)
    assert (rerun(["ab", "abc"]).code, undone()) == (1, "abc")


def test_a_retry_that_would_forget_replaced_items_is_rejected(graft, write, monkeypatch):
    write("flow.toml", FLOW % ITEM)
    write("items", '["a"]')
    graft("run", "flow.toml", "--id", "r")
    write("items", '["b"]')
    assert graft("retry", "r", "--from", "pick").code == 0
    monkeypatch.setattr("graft.engine.driver.state.undo_inputs.MAX_BYTES", 10)
    result = graft("retry", "r", "--from", "verify")
    assert (result.code, "replaced map items could not be undone" in result.err) == (2, True)
