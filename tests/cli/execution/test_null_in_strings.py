"""Null never becomes the text "null" in a step's inputs, except in messages and cleanup."""

from pathlib import Path

import pytest

ORDER = """
[nodes.order]
run = '''echo '{"id": null, "ids": [1, null]}' '''
output = "json"
"""
RECORD = """run = 'echo "$ID" >> seen', env = { ID = 'c/${ order.out.id }' }"""
WHOLE = """run = 'echo "c/$ID" >> seen', env = { ID = '${ order.out.id }' }"""


@pytest.mark.parametrize(
    "keys",
    [
        RECORD,
        WHOLE,
        RECORD + ", cache = '1d'",
        "exec = ['touch', 'seen', '${ order.out.id }']",
        "run = 'touch seen', cwd = 'out/${ order.out.id }'",
        "value = 'c/${ order.out.id }'",
        # The request fails before it connects.
        "http = 'http://127.0.0.1:0/${ order.out.id }'",
        "http = { url = 'http://127.0.0.1:0/', headers = { Id = '${ order.out.id }' } }",
        "http = { url = 'http://127.0.0.1:0/', bearer = '${ order.out.id }' }",
        "http = { url = 'http://127.0.0.1:0/', method = 'PUT', body = '${ order.out.id }' }",
    ],
)
def test_the_step_fails_before_it_starts(graft, write, keys):
    write("flow.toml", f"nodes.act = {{ {keys} }}\n{ORDER}")
    result = graft("run", "flow.toml")
    assert (result.code, Path("seen").exists()) == (1, False), result.err
    assert "`order.out.id` is null" in result.err
    assert "default(order.out.id, " in result.err


def test_the_error_names_the_item_of_a_computed_list(graft, write):
    write("flow.toml", """nodes.act.exec = "${ ['echo'] + order.out.ids }"\n""" + ORDER)
    assert "`(['echo'] + order.out.ids)[2]` is null" in graft("run", "flow.toml").err


@pytest.mark.parametrize(
    "nodes",
    [
        "nodes.act = { run = 'cat > seen', stdin = 'c/${ order.out.id }', cache = '1d' }",
        f"finally.act = {{ {RECORD} }}",
        f"finally.act = {{ {WHOLE}, for_each = [1] }}",
        f"finally.group.nodes.act = {{ {RECORD} }}",
        f"nodes.act = {{ run = 'true', needs = ['order'], undo = {{ {RECORD} }} }}\n"
        "nodes.stop = { fail = 'stop', needs = ['act'] }",
    ],
)
def test_input_and_cleanup_take_null(graft, write, nodes):
    write("flow.toml", nodes.replace("order.out.id", "default(order.out.id, null)") + ORDER)
    result = graft("run", "flow.toml")
    assert Path("seen").exists(), result.err
    assert Path("seen").read_text().strip() == "c/null"


@pytest.mark.parametrize("keys", ["fail = '%s'", "wait = 'approval', ask = '%s'"])
def test_messages_take_null(graft, write, keys):
    write("flow.toml", f"nodes.act = {{ {keys % 'about c/${ order.out.id }'} }}\n{ORDER}")
    assert "about c/null" in graft("run", "flow.toml").err


@pytest.mark.parametrize(("key", "code"), [("stdin = 'c/%s'", 0), ("env.ID = '%s'", 1)])
def test_a_simulation_has_the_same_rules(graft, write, key, code):
    mock = (
        """[sim]\ninvariant = [{ at_end = "run.status == 'succeeded'" }]\nmock.order.returns = { id = '${ null }' }"""
    )
    write("flow.toml", f"nodes.act = {{ run = 'true', {key % '${ order.out.id }'} }}\n{ORDER}{mock}")
    result = graft("sim", "flow.toml", "--seed", "0", "--only", "none", "--tier", "core")
    assert (result.code, "is null" in result.out + result.err) == (code, bool(code)), result


@pytest.mark.parametrize(("flow", "code"), [("inner.toml", 0), ("outer.toml", 1)])
def test_outputs_take_null_unless_a_flow_gets_them(graft, write, flow, code):
    write("inner.toml", "outputs.summary = 'c/${ order.out.id }'" + ORDER)
    write("outer.toml", "nodes.call.flow = 'inner.toml'")
    result = graft("run", flow)
    assert (result.code, "c/null" in result.out) == (code, not code), result.err
