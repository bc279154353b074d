"""Completion, hover, rename and quick fixes for partially written flows."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import strategies as st

from graft_dsl.compiler import FlowAnalysis, inspect_text
from graft_dsl.diagnostics import Diagnostic
from graft_dsl.editor.completion import Completion, completions
from graft_dsl.editor.cursor import find_cursor
from graft_dsl.editor.fixes import find_fix
from graft_dsl.editor.hover import definition, hover
from graft_dsl.editor.references import MentionIndex, is_taken, rename_node
from tests.support.matrices import sampled

FLOWS = [*Path("examples").glob("*/flow.toml"), *Path("tests/dsl/golden").glob("ok_*/flow.toml")]
FLOW = """\
[params.order]
type = "string"

[secrets]
TOKEN = { env = "TOKEN" }

[resources]
db = 2

[templates.api]
timeout = "5s"

[nodes.fetch]
run = "cat order.json"
output = "json"
returns = { total = "int", lines = "list[record]" }

[nodes.build-wheel]
needs = ["fetch"]
run = "make"
use = "api"
uses = { db = 1 }

[nodes.tell]
run = 'echo "$A"'
env = { A = "${ fetch.out.total } ${ nodes['build-wheel'].out } ${ params.order }" }
catch = [{ on = ["exit.1"], to = "late" }]

[nodes.late]
run = "true"
"""


def inspected(text: str) -> FlowAnalysis:
    return inspect_text(text, filename="flow.toml", base=Path())


KNOWN = inspected(FLOW)


def typed(more: str) -> dict[str, Completion]:
    """Append `more` to the flow and return the completions at its `|`."""
    text = FLOW + more
    return {
        completion.label: completion
        for completion in completions(text.replace("|", "", 1), text.index("|"), KNOWN.flow)
    }


def test_schedules_are_completed() -> None:
    """`[[schedules]]` is a list, but its header has no index."""
    assert set(typed('[[schedules]]\noverlap = "|')) == {"skip", "queue", "cancel_running"}
    assert set(typed('[[schedules]]\nparams = { day = "${ schedule.|')) == {"name", "time", "date"}
    names = typed('[[schedules]]\nparams = { day = "${ |')
    assert "schedule" in names
    assert not names.keys() & {"params", "run", "fetch"}


@pytest.mark.parametrize(
    ("more", "label", "insert", "replaced"),
    [
        ("[nodes.x]\n|", "run", "run = ", 0),
        ('[nodes.x]\nrun = "a"\nsh|', "shell", "shell = ", 2),
        ("[nodes.x]\nretry = { attempts = 3, in|", "initial", "initial = ", 2),
        ('[nodes.x]\ncatch = [\n  { on = ["timeout"],\n    t| = "" }\n]', "to", "to = ", 1),
        ("[nodes.x.undo]\n|", "python", "python = ", 0),
        ("[nodes.x]\nuses = { |", "db", "db = ", 0),
        ("[fin|", "finally", "finally", 3),
        ("[nodes.x]\nneeds = |", "fetch", '["fetch"]', 0),
        ('[nodes.x]\nneeds = ["fe|', "fetch", "fetch", 2),
        ("[nodes.x]\njoin = all_|", "all_done", '"all_done"', 4),
        ("[nodes.x]\nretry = { jitter = f|", "false", "false", 1),
        ('[nodes.x]\nretry = { on = ["ti|', "timeout", "timeout", 2),
        ('[nodes.x]\nwhen = "fe|', "fetch", "fetch", 2),
        ('[nodes.x]\nwhen = "|', "build-wheel", "nodes['build-wheel']", 0),
        ('[nodes.x]\nwhen = "fetch.|', "out", "out", 0),
        ('[nodes.x]\nenv = { A = "a ${ fetch.out.to|', "total", "total", 2),
        ('[nodes.x]\nenv = { A = "a ${ params.|', "order", "order", 0),
        ('[nodes.x]\nwith = { A = "${ le|', "len", "len(", 2),
        ("[on.failure]\n|", "http", "http = ", 0),
        ('[nodes.x]\nrun = "a"\nstdin = """\nsay "hi"\n${ fetch.|', "out", "out", 0),
        ("[nodes.x]\nrun = 'a'\nstdin = '''\nit is\n${ fetch.|", "out", "out", 0),
        ("[state]\nx = { |", "reduce", "reduce = ", 0),
        ("[nodes.x]\nthis is not TOML\nne|", "needs", "needs = ", 2),
    ],
)
def test_completion_is_offered(more: str, label: str, insert: str, replaced: int) -> None:
    offered_labels = typed(more)
    assert label in offered_labels, f"only {', '.join(offered_labels)}"
    assert (offered_labels[label].insert, offered_labels[label].replaced) == (insert, replaced)


@pytest.mark.parametrize(
    ("more", "label"),
    [
        ('[nodes.x]\nrun = "a"\n|', "run"),  # already present
        ('[nodes.x]\nrun = "a"\n|', "http"),  # a node has one kind
        ("[nodes.x.undo]\n|", "needs"),
        ('[nodes.x]\nrun = "echo ${|', "fetch"),  # the text of `run` is never templated
        ('[nodes.x]\nenv = { A = "plain fe|', "fetch"),
        ('[nodes.x]\nwhen = "${ fetch.|', "errors"),  # it is not mapped
    ],
)
def test_completion_is_not_offered(more: str, label: str) -> None:
    assert label not in typed(more)


@pytest.mark.matrix
@pytest.mark.parametrize("path", FLOWS, ids=str)
@pytest.mark.slow
def test_node_rename_round_trips(path: Path) -> None:
    text = path.read_text()
    known = inspect_text(text, filename=path.name, base=path.parent)
    assert known.flow is not None
    count = len(known.flow.nodes())
    for number in range(count):
        away, broken = rename_node(MentionIndex(known), known.flow.nodes()[number], "another")
        if broken is not None:
            assert broken.code in ("GR121", "GR507")  # referenced as a group field, or in `[sim]`
            continue
        after = inspect_text(away, filename=path.name, base=path.parent)
        assert after.flow is not None
        name = known.flow.nodes()[number].name
        back, broken = rename_node(MentionIndex(after), after.flow.nodes()[number], name)
        assert (one_quote(back), broken) == (one_quote(text), None)


def test_rename_covers_targets() -> None:
    known = inspected('targets = ["a"]\nnodes.a.value = 1\n')
    assert known.flow is not None
    assert rename_node(MentionIndex(known), known.flow.nodes()[0], "b") == (
        'targets = ["b"]\nnodes.b.value = 1\n',
        None,
    )


def test_rename_detects_shadowing() -> None:
    """Renaming `near` to `a` would silently change which node its siblings read."""
    text = "[nodes]\na.value = 1\nb.value = 2\ng.nodes.near.value = 3\nh.nodes.far.value = 4\n"
    flow = inspected(text).flow
    assert flow is not None
    nodes = {node.name: node for node in flow.nodes()}
    taken = {name: {other for other in nodes if is_taken(flow, nodes[name], other)} for name in ("a", "near")}
    assert taken == {"a": {"b", "g", "h", "near", "far"}, "near": {"a", "b", "g", "h"}}


def one_quote(text: str) -> str:
    """Normalize quotes, so that `nodes["a"]` equals `nodes['a']`."""
    return text.replace('\\"', '"').replace("'", '"')


def test_rename_to_a_dashed_name_inside_single_quotes() -> None:
    known = inspected("[nodes.a]\nrun = 'true'\n[nodes.b]\nwhen = 'a.out == 1'\nrun = 'true'\n")
    assert known.flow is not None
    text, broken = rename_node(MentionIndex(known), known.flow.nodes()[0], "a-b")
    assert broken is None
    assert """when = 'nodes["a-b"].out == 1'""" in text


def test_hovering() -> None:
    def about(part: str, *, into: int = 0) -> str:
        hover_text = hover(MentionIndex(KNOWN), FLOW.index(part) + into)
        assert hover_text is not None, part
        return hover_text.markdown

    assert "`fetch.out.total`: `int`" in about("fetch.out.total", into=12)
    assert "`fetch.out`: `record[" in about("fetch.out.total", into=7)
    assert "a shell command" in about('run = "cat')
    assert "returns `record[" in about("fetch]")
    assert hover(MentionIndex(KNOWN), FLOW.index("cat order")) is None


@pytest.mark.parametrize(
    ("part", "path"),
    [
        ("fetch.out", ("nodes", "fetch")),
        ('fetch"]', ("nodes", "fetch")),
        ("build-wheel'", ("nodes", "build-wheel")),
        ('late" }', ("nodes", "late")),
        ("order }", ("params", "order")),
        ('api"', ("templates", "api")),
        ("1 }\n\n", ("resources", "db")),
    ],
)
def test_go_to_definition(part: str, path: tuple[str, ...]) -> None:
    assert definition(MentionIndex(KNOWN), FLOW.index(part) + 1) == path


@pytest.mark.parametrize(
    ("wrong", "right"),
    [
        ('[nodes.a]\nrun = "true"\ntimeuot = "5s"', '[nodes.a]\nrun = "true"\ntimeout = "5s"'),
        ('[nodes.a]\nrun = "true"\n[nodes.b]\nneeds = "a"\nrun = "b"', None),
        ('[nodes.a]\nrun = "true"\n[nodes.b]\nneeds = ["aa"]\nrun = "b"', None),
        ('[nodes.a]\nrun = "true"\njoin = "all_don"', '[nodes.a]\nrun = "true"\njoin = "all_done"'),
    ],
)
def test_quick_fix_reduces_errors(wrong: str, right: str | None) -> None:
    known = inspected(wrong)
    made = [fixed(known, diagnostic) for diagnostic in known.diagnostics if diagnostic.severity == "error"]
    assert made, "nothing is wrong"
    for text in made:
        assert right is None or text == right
        assert text is None or inspected(text).errors < known.errors


def fixed(known: FlowAnalysis, diagnostic: Diagnostic) -> str | None:
    fix = find_fix(known, diagnostic)
    return None if fix is None else known.source.text[: fix.start] + fix.new + known.source.text[fix.end :]


TEXTS = [path.read_text() for path in FLOWS]


@sampled(100, st.sampled_from([FLOW, *TEXTS]), st.data())
def test_arbitrary_edits_do_not_crash_editor_features(text: str, data: st.DataObject) -> None:
    start = data.draw(st.integers(0, len(text)))
    end = data.draw(st.integers(start, min(len(text), start + 200)))
    noise = data.draw(st.text("[]{}=.,\"'$#\n\\ ab1", max_size=8))
    typed = text[:start] + noise + text[end:]
    offset = start + len(noise)
    find_cursor(typed, offset)
    known = inspected(typed)
    for completion in completions(typed, offset, known.flow or KNOWN.flow):
        assert 0 <= completion.replaced <= offset
    names = MentionIndex(known)
    hover(names, offset)
    definition(names, offset)
