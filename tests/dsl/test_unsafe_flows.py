"""Flows that could run, but not as they say (`STRICT_CODES`), and the correct flows that resemble them."""

import pytest

from graft.errors import InvalidFlow
from graft.expressions.budget import GUARD_STRICTNESS
from graft.plan.signature import Signature
from graft_dsl import compile_text
from graft_dsl.codes import CODES
from graft_dsl.diagnostics import MAX_SHOWN, STRICT_CODES
from tests.support.flow_bodies import diagnostics_of, write_flow


def errors_of(text, **options):
    """Return the codes of a flow's errors, and check that they are warnings for a run that is not strict."""
    try:
        compile_text(text, **options)
    except InvalidFlow as error:
        codes = [item.code for item in error.diagnostics if item.severity == "error"]
    else:
        return []
    warnings = compile_text(text, is_strict=False, **options).warnings
    assert STRICT_CODES.intersection(codes) <= {warning.code for warning in warnings}
    return codes


def test_each_code_is_explained():
    assert CODES.keys() >= STRICT_CODES


def test_an_error_is_not_hidden_behind_many_warnings():
    noise = "".join(f"n{i} = {{ value = '{{{{ run.id }}}}' }}\n" for i in range(MAX_SHOWN + 1))
    assert errors_of(f'[nodes]\n{noise}last = {{ run = "#!/bin/python3\\n1" }}') == ["GR008"]


RELEASE = """
[nodes]
snapshot = { run = 'true' }
release  = { run = 'true', needs = ['snapshot'], catch = [{ on = ['exit.1'], to = 'alert' }] }
announce = { run = 'true', needs = ['release'] }
migrate  = { run = 'true', catch = [{ on = ['exit.1'], to = 'alert' }] }
alert    = { run = 'true', catch = [{ on = ['exit.1'], to = 'page' }] }
page     = { run = 'true' }
ticket   = { run = 'true', needs = ['alert'] }
[nodes.last]
run = 'true'
"""


@pytest.mark.parametrize(
    ("last", "is_refused"),
    [
        ("needs = ['alert', 'snapshot']", True),
        ("needs = ['alert']\nstdin = '${ snapshot.out }'", True),
        ("needs = ['ticket', 'snapshot']", True),
        ("needs = ['page', 'snapshot']", True),
        ("needs = ['alert', 'snapshot']\nwhen = \"run.id != ''\"", True),
        ("needs = ['alert']", False),
        ("needs = ['alert', 'snapshot']\njoin = 'all_succeeded'", False),
        ("needs = ['alert', 'snapshot']\njoin = 'none_failed'", False),
        ("needs = ['alert', 'announce', 'snapshot']", False),
        ("needs = ['alert', 'migrate', 'snapshot']", False),  # the success path of the handler's other catcher
        ("needs = ['page', 'announce', 'snapshot']", False),
        ("needs = ['alert', 'snapshot']\nwhen = \"release.status == 'failed'\"", False),
        ("needs = ['snapshot']\nstdin = \"${ default(alert.out, '') }\"", False),
        ("needs = ['announce', 'snapshot']", False),  # The engine blocks it after a failure.
    ],
)
def test_a_node_after_a_handler_must_not_run_when_nothing_has_failed(last, is_refused):
    assert errors_of(RELEASE + last) == ["GR218"] * is_refused


BACKUP = """
[nodes]
backup = { run = 'true', on_failure = 'continue' }
verify = { run = 'true', needs = ['backup'] }
scan   = { run = 'true' }
purge  = { run = 'true', needs = ['verify', 'scan'] }
"""


@pytest.mark.parametrize(
    ("reader", "is_absent"),
    [
        ("[outputs]\npurged = '${ purge.out }'", True),
        ("log = { value = '${ purge.out }', join = 'all_done' }", True),
        ("log = { value = '${ purge.out + scan.out }' }", False),  # It is blocked whenever `purge` is.
    ],
)
def test_the_result_of_a_node_behind_a_failure_may_be_absent(reader, is_absent):
    assert errors_of(BACKUP + reader) == ["GR123"] * is_absent


@pytest.mark.parametrize(
    ("body", "codes"),
    [
        ("approval('Go?'); shell('true')", ["GR226"]),
        ("with scope('s'): approval('Go?')\nshell('true')", ["GR226"]),
        ("shell('true').after(approval('Go?', timeout='1d', on_timeout='skip'), shell('make'))", []),
        ("shell('true'); approval('Go?')", []),
        ("sleep('1h'); shell('true')", ["GR223"]),
        ("fail('no').when(shell('ls') == ''); shell('true')", ["GR226"]),
        ("with scope('s'): fail('no').when(n > 1)\nshell('true')", ["GR226"]),
        ("shell('true'); fail('no').when(n > 1)", []),
        ("fail('no').when(n > 1); shell('b', 'cat', stdin=shell('a', 'true').when(n <= 1))", []),
        ("fail('no').when(n > 1); shell('true').when(~(n > 1) & (n != 0))", []),
        ("fail('no').when(n > 1); shell('a', 'true').when(n <= 1); shell('b', 'true')", ["GR226"]),
        ("fail('no').when(signal('abort') == 'now'); shell('true')", ["GR223"]),
        ("gate = fail('no').when(n > 1); gate.after(shell('true'))", []),
    ],
)
def test_a_step_after_an_approval_or_a_guard_must_wait_for_it(tmp_path, body, codes):
    diagnostics = diagnostics_of(write_flow(tmp_path, f"n = value('n', 2)\n{body}"))
    assert [item.code for item in diagnostics] == codes
    assert all((item.severity == "error") == (item.code == "GR226") for item in diagnostics)


REVIEW = "review = { wait = 'approval', needs = ['build'] }\n"
BUILD = "build = { run = 'true' }\n"
DEPLOY = "deploy = { run = 'true', needs = ['%s'] }\n"


@pytest.mark.parametrize(
    ("nodes", "is_refused"),
    [
        (BUILD + REVIEW + DEPLOY % "build", True),
        (BUILD + REVIEW + DEPLOY % "review", False),
        (BUILD + DEPLOY % "build" + REVIEW, False),
        (REVIEW + BUILD, False),
        (BUILD + REVIEW + DEPLOY % "build" + "[outputs]\nverdict = '${ review.status }'", False),
        ("pause = { sleep = '1h' }\n" + BUILD, False),
    ],
)
def test_a_toml_node_after_an_approval_must_need_it(nodes, is_refused):
    assert errors_of(f"[nodes]\n{nodes}") == ["GR226"] * is_refused
    assert not compile_text(f"[nodes]\n{nodes}", is_strict=~GUARD_STRICTNESS).warnings


def test_an_idle_guard_does_not_stop_an_app(tmp_path):
    path = tmp_path / "flow.py"
    path.write_text(
        "import graft\napp = graft.App('shop')\n@app.flow\ndef purge(n: int):\n"
        "    graft.fail('no').when(n > 1)\n    graft.shell('true')\n"
    )
    assert [(item.code, item.severity) for item in diagnostics_of(str(path))] == [("GR223", "warning")]


@pytest.mark.parametrize(
    ("options", "node", "is_refused"),
    [
        *(((option,), "python = 'm:f'", True) for option in ("effect", "undo", "concurrency", "uses")),
        (("effect", "check"), "python = 'm:f', effect = 'once'", True),
        (("concurrency",), "run = 'true', undo = 'm:f'", True),
        (("effect",), "python = 'm:f', effect = 'once'", False),
        (("effect", "check"), "python = 'm:f', effect = 'idempotent'", False),
        (("timeout", "retry"), "python = 'm:f'", False),
        (("undo",), "run = 'true', undo = 'm:f'", False),
        (("concurrency",), "run = 'true', effect = 'once', check = 'm:f'", False),
    ],
)
def test_a_flow_file_must_repeat_the_protections_of_a_task(options, node, is_refused):
    def signature(target, base):
        return Signature((), None, task_options=options)

    assert errors_of(f"nodes.a = {{ {node} }}", python=signature) == ["GR227"] * is_refused


@pytest.mark.parametrize(("keys", "codes"), [("", ["GR227"]), ("concurrency.limit = 1", [])])
def test_the_concurrency_of_a_sub_flow_must_be_repeated(tmp_path, keys, codes):
    (tmp_path / "inner.toml").write_text("concurrency.limit = 1\nnodes.a.value = 1")
    assert errors_of(f"[nodes.call]\nflow = 'inner.toml'\n{keys}", base=tmp_path) == codes


@pytest.mark.parametrize(
    ("node", "codes"),
    [
        ('run = "#!/usr/bin/env python3\\nprint(1)"', ["GR228"]),
        ('run = "#!/bin/bash\\necho 1"', []),
        ('run = "#!/bin/ash\\necho 1"', []),
        ("run = \"#!/usr/bin/env python3\\nprint(1)\"\nshell = ['python3', '-c']", []),
        ("value = 'on {{ params.day }}'", ["GR229"]),
        ("value = ['{{ run.id }} {{fetch.out.id}}']", ["GR229"]),
        ("run = 'echo {{ steps.fetch.outputs.id }}'", ["GR229"]),
        ("run = 'docker inspect -f \"{{ .State.Pid }}\" {{ day }} {{ other.out }} {{ params.other }}'", []),
        ("value = \"${ '{{' } params.day }}\"", []),
    ],
)
def test_a_script_or_a_value_must_not_be_for_another_reader(node, codes):
    assert errors_of(f"params.day.default = 'mon'\nnodes.fetch.run = 'true'\n[nodes.a]\n{node}") == codes


PRICES = """
from decimal import Decimal
@task
def quote() -> Decimal: ...
@task
def show(price) -> None: ...
@task
def typed(price: list[Decimal]) -> None: ...
"""


@pytest.mark.parametrize(
    ("call", "is_refused"),
    [
        ("show(quote())", True),
        ("show(Decimal(1))", True),
        ("show({'all': [limit]})", True),
        ("typed([quote(), limit, Decimal(1)])", False),
        ("show([limit > 1, 'Decimal'])", False),
    ],
)
def test_a_parameter_that_gets_a_decimal_must_be_annotated(tmp_path, call, is_refused):
    diagnostics = diagnostics_of(write_flow(tmp_path, call, head=PRICES, params="limit: Decimal"))
    assert [item.code for item in diagnostics] == ["GR310"] * is_refused


@pytest.mark.parametrize(
    ("param", "is_refused"),
    [("price=Decimal(1)", False), ("price: Decimal", False), ("price", True), ("price=None", True)],
)
@pytest.mark.parametrize(("body", "code"), [("pass", "GR310"), ("return price * 2", "GR303")])
def test_the_default_of_an_async_flow_declares_a_decimal(tmp_path, param, is_refused, body, code):
    head = f"{PRICES}@flow\nasync def charge({param}): {body}"
    diagnostics = diagnostics_of(write_flow(tmp_path, "charge(quote())", head=head))
    assert [item.code for item in diagnostics] == [code] * is_refused


OPTIONAL = "params.id = { type = 'string?', default = 'x' }\n"
USE = "run = 'true', env = { X = 'a/${ params.id }' }"
GUARD = "nodes.guard = { when = 'params.id == null', fail = 'give an id' }\nnodes.x.value = 1\n"
FILTERED = """'${ [u for u in [{"id": params.id}] if u.id != null] }'"""


@pytest.mark.parametrize(
    ("text", "is_refused"),
    [
        (f"nodes.a = {{ {USE} }}", True),
        ("nodes.a.http = 'https://localhost/${ params.id }'", True),
        ("nodes.a.value = \"${ f'a{params.id}' }\"", True),
        ("nodes.a.value = '${ str(params.id) }'", True),
        ("nodes.a.value = 1\noutputs.path = 'a/${ params.id }'", False),
        ("nodes.a.flow = 'returning.toml'", True),
        (f"nodes.a = {{ run = 'true', effect = 'once', check = {{ {USE} }} }}", True),
        (f"nodes.a = {{ {USE}, when = 'params.id != null' }}", False),
        ("nodes.a.value = \"a/${ default(params.id, 'all') } ${ json(params.id) } ${ [params.id] }\"", False),
        (f"nodes.a = {{ {USE}, when = \"params.id in ['a', 'b']\" }}", False),
        (f"nodes.a = {{ {USE}, when = \"default(params.id, '') != ''\" }}", False),
        (f"nodes.g = {{ when = \"params.id == 'prod'\", nodes.a = {{ {USE} }} }}", False),
        (f"{GUARD}nodes.b = {{ value = 1, needs = ['guard', 'x'] }}\nnodes.a = {{ {USE}, needs = ['b'] }}", False),
        (f"{GUARD}nodes.g = {{ needs = ['guard', 'x'], nodes.a = {{ {USE} }} }}", False),
        (f"{GUARD}nodes.a = {{ {USE} }}", True),
        (f"params.go.default = true\nnodes.a = {{ {USE}, when = 'params.go' }}", True),
        ("nodes.a = { flow = 'inner.toml', with.id = '${ params.id }', when = 'params.id != null' }", False),
        ("nodes.a.value = \"${ f'a{params.id}' if params.id == 'prod' else '' }\"", False),
        ("nodes.a = { value = 'a/${ item }', for_each = '${ [params.id] }' }", True),
        (f"nodes.a = {{ value = 'a/${{ item.id }}', for_each = {FILTERED} }}", False),
        (
            "nodes.g = { for_each = '${ ids.out }', nodes.a.value = 'a/${ item.id }' }\nnodes.ids.value = " + FILTERED,
            False,
        ),
        ("nodes.a.value = '${ params.id }'", False),
        ("nodes.a = { run = 'cat', stdin = 'id: ${ params.id }' }", False),
        ("nodes.a.notify = { url = 'json://localhost', body = 'id: ${ params.id }' }", False),
        ("nodes.a = { wait = 'approval', ask = 'Delete ${ params.id }?' }", False),
        ("nodes.a.fail = { message = 'no ${ params.id }' }", False),
        (f"nodes.a = {{ run = 'true', undo = {{ {USE} }} }}", False),
        (f"nodes.a.value = 1\nfinally.b.nodes.c = {{ {USE} }}", False),
        ("nodes.a.flow = 'inner.toml'", True),
        ("nodes.a.value = 1\nfinally.b.flow = 'inner.toml'", False),
    ],
)
def test_null_must_not_get_into_a_string(tmp_path, text, is_refused):
    (tmp_path / "inner.toml").write_text(f"{OPTIONAL}nodes.a = {{ {USE} }}")
    (tmp_path / "returning.toml").write_text(f"{OPTIONAL}nodes.a.value = 1\noutputs.path = 'a/${{ params.id }}'")
    assert errors_of(OPTIONAL + text, base=tmp_path) == ["GR126"] * is_refused


@pytest.mark.parametrize(
    ("keys", "codes"),
    [
        ("secret = true, default = 'hunter2'", ["GR509"]),
        ("secret = true, default = ['hunter2']", ["GR509"]),
        ("secret = true, default = ''", []),
        ("secret = true, type = 'string?', default = '${ null }'", []),
        ("secret = false, default = 'hunter2'", []),
    ],
)
def test_a_secret_param_has_at_most_an_empty_default(keys, codes):
    assert errors_of(f"params.key = {{ {keys} }}\nnodes.a.value = 1") == codes


FINDERS = """
@task
def find(name: str) -> str | None: ...
@task
def get(name: str) -> str: ...
@task
def untyped(name): ...
def present(results):
    return [result for result in results if result is not None]
"""
KEEP = "return [x for x in found if x is not None]"


@pytest.mark.parametrize(
    ("body", "is_refused"),
    [
        (f"found = [find(name) for name in 'ab']\n{KEEP}", True),
        (f"found = [get('a'), untyped('b')]\n{KEEP}", True),
        (f"found = []\nfor name in 'ab': found.append(find(name))\n{KEEP}", True),
        ("return [x for x in (find(name) for name in 'ab') if x is not None]", True),
        ("found = {k: find(k) for k in 'ab'}\nreturn {k: x for k, x in found.items() if x is not None}", True),
        ("return [k for k, x in zip('ab', [find('a'), find('b')]) if x is None]", True),
        ("for i, x in enumerate([find('a')]):\n    if x is None: get('b')", True),
        ("found = [find('a')]\nreturn found[0] is None", True),
        ("return present([find('a'), find('b')])", True),
        ("for x in [untyped('a'), find('b')]:\n    if x is not None: get('c').after(x)", False),
        (f"found = [get(name) for name in 'ab']\n{KEEP}", False),
        (f"found = [find(name) if name == 'a' else None for name in 'ab']\n{KEEP}", False),
        (f"found = [find('a')]\nfound.append(None)\n{KEEP}", False),
        (f"found = [find('a')]\nfound.extend([None])\n{KEEP}", False),
        ("found = {'a': find('a')}\nreturn [k for k in found if k is not None]", False),
        ("found = [find('a')]\nreturn found if found is not None and isinstance(found, list) else 1", False),
    ],
)
def test_is_none_on_an_optional_result_in_a_collection(tmp_path, body, is_refused):
    diagnostics = diagnostics_of(write_flow(tmp_path, body, head=FINDERS))
    assert [(item.code, item.severity) for item in diagnostics] == [("GR602", "error")] * is_refused
