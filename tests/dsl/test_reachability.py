"""Skip analysis, checked against a reference interpreter of the join rules over all executions.

Executions in which a failure aborts the scope are omitted, since each is a prefix of one without that failure.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from pathlib import Path

import pytest
from hypothesis import assume
from hypothesis import strategies as st

from graft.errors import InvalidFlow
from graft.plan.joins import DEFAULT_JOIN, JOINS, READY, RULES
from graft_dsl import Diagnostic, compile_text
from graft_dsl.compiler import _Compiler
from graft_dsl.declarations import BlockDecl
from graft_dsl.diagnostics import DiagnosticReport
from graft_dsl.toml.locations import TomlSource
from tests.support.matrices import sampled

DRAWN = (DEFAULT_JOIN, DEFAULT_JOIN, *JOINS)


@st.composite
def shapes(draw: st.DrawFn) -> str:
    """Draw a small flow with needs, joins, conditions and contained failures, but no data dependencies."""
    lines = ["[params.x]", 'type = "int"']
    targets: set[str] = set()
    for number in range(draw(st.integers(2, 6))):
        before = [f"n{i}" for i in range(number)]
        needs = draw(st.lists(st.sampled_from(before), unique=True, max_size=3)) if before else []
        lines += [f"[nodes.n{number}]", "value = 1"]
        if f"n{number}" not in targets:
            lines.append(f"needs = {needs}")
            if needs:
                lines.append(f'join = "{draw(st.sampled_from(DRAWN))}"')
        extra = draw(st.sampled_from(["", "", "when", "continue", "catch"]))
        if extra == "when":
            lines.append('when = "params.x > 1"')
        elif extra == "continue":
            lines.append('on_failure = "continue"')
        elif extra == "catch" and number < 5:
            target = f"n{draw(st.integers(number + 1, number + 2))}"
            targets.add(target)
            lines.append(f'catch = [{{ on = ["*"], to = "{target}" }}]')
    last = max(int(name[1:]) for name in [*targets, "n0"])
    known = sum(line.startswith("[nodes.") for line in lines)
    for number in range(known, last + 1):
        lines += [f"[nodes.n{number}]", "value = 1"]
    return "\n".join(lines) + "\n"


def declared(text: str) -> tuple[BlockDecl, list[Diagnostic]]:
    """Return the linked and checked declarations of a flow, and its diagnostics."""
    compiler = _Compiler(None)
    source = TomlSource("flow.toml", text)
    report = DiagnosticReport(source)
    compiler.stack.append(("", "flow.toml", None, None))
    flow = compiler.load_flow(source, report, Path(), "flow")
    assert flow is not None
    return flow.root, report.diagnostics()


Course = dict[str, str]


def courses(block: BlockDecl) -> Iterator[Course]:
    """Yield every possible combination of node outcomes: succeeded, failed (contained) or skipped."""
    free = []
    for node in block.order:
        contained = node.keys.get("on_failure") == "continue" or "catch" in node.keys
        ways = ["succeeded", *(["failed"] if contained else []), *(["skipped"] if "when" in node.keys else [])]
        free.append(ways)
    for choice in product(*free):
        course: Course = {}
        for node, way in zip(block.order, choice, strict=True):
            if node.caught:
                started = any(course[source.name] == "failed" for source in node.caught)
            else:
                ends = [course[name] for name in node.needs]
                counts = (ends.count("succeeded"), ends.count("failed"), ends.count("skipped"))
                started = RULES[node.keys.get("join", DEFAULT_JOIN)].decide(len(ends), *counts) == READY
            course[node.name] = way if started else "skipped"
        yield course


@sampled(150, shapes())
def test_skippable_and_partial_are_exact(text: str) -> None:
    block, diagnostics = declared(text)
    assume(not any(diagnostic.severity == "error" for diagnostic in diagnostics))
    ends: dict[str, set[str]] = {}
    for course in courses(block):
        for name, end in course.items():
            ends.setdefault(name, set()).add(end)
    for node in block.order:
        if "skipped" in ends[node.name]:
            assert node.skippable, node.name
        if ends[node.name] != {"succeeded"}:
            assert node.partial, node.name


@sampled(150, shapes(), st.data())
def test_possibly_absent_value_requires_a_default(text: str, data: st.DataObject) -> None:
    count = text.count("[nodes.")
    reader = data.draw(st.integers(1, count - 1), label="reader")
    source = data.draw(st.integers(0, reader - 1), label="source")
    reading = text.replace(f"[nodes.n{reader}]\nvalue = 1\n", f'[nodes.n{reader}]\nvalue = "${{ n{source}.out }}"\n')
    block, diagnostics = declared(reading)
    errors = {diagnostic.code for diagnostic in diagnostics if diagnostic.severity == "error"}
    assume(errors <= {"GR123"})
    absent = any(course[f"n{reader}"] != "skipped" and course[f"n{source}"] != "succeeded" for course in courses(block))
    if absent:
        assert "GR123" in errors


@sampled(150, shapes())
def test_node_reported_as_unreachable_never_starts(text: str) -> None:
    block, diagnostics = declared(text)
    named = {diagnostic.message.split("`")[1] for diagnostic in diagnostics if diagnostic.code == "GR204"}
    for course in courses(block):
        for name in named:
            assert course[name] == "skipped"


@pytest.mark.parametrize(
    "text",
    [
        'when = "params.x > 1"\nvalue = 1\n[nodes.b]\nvalue = "${ a.out }"\n[nodes.c]\nvalue = "${ a.out + b.out }"',
        'when = "params.x > 1"\nvalue = 1\n[nodes.d]\nvalue = 2\n'
        '[nodes.b]\njoin = "all_succeeded"\nneeds = ["d"]\nvalue = "${ a.out }"',
        'on_failure = "continue"\nvalue = 1\n[nodes.d]\nvalue = 2\n[nodes.b]\nneeds = ["d"]\nvalue = "${ a.out }"',
        'when = "params.x > 1"\nvalue = 1\n[nodes.g]\nneeds = ["a"]\n[nodes.g.nodes.b]\nvalue = "${ a.out }"',
    ],
)
def test_guaranteed_value_needs_no_default(text: str) -> None:
    assert compile_text(f'[params.x]\ntype = "int"\n[nodes.a]\n{text}\n')


NULLABLE = """
[params.who]
type = "string?"
[params.order]
type = {{ note = "string?" }}
[params.notes]
type = "list[string?]"
[state.last]
type = "string"
[nodes.a]
when = "{when}"
{node}
"""


@pytest.mark.parametrize(
    ("when", "node", "codes"),
    [
        ("params.who != None", 'value = "${ upper(params.who) }"', []),
        (
            "params.order.note != None and params.who != None",
            'value = "${ upper(params.order.note) + params.who }"',
            [],
        ),
        ("params.who != None", 'for_each = "${ split(params.who) }"\nvalue = "${ lower(params.who) + item }"', []),
        ("params.who != None", 'run = "true"\nundo = { run = "true", env = { WHO = "${ upper(params.who) }" } }', []),
        ("params.who != None", 'nodes.b.value = "${ upper(params.who) }"', []),
        ("params.who != None or params.order.note != None", 'value = "${ upper(params.who) }"', ["GR125"]),
        (
            "params.notes[0] != None",
            'for_each = [1]\nvalue = "${ upper(params.notes[0]) if item else upper(params.notes[1]) }"',
            ["GR125"],
        ),
        ("upper(params.who) == 'X'", 'value = "1"', ["GR125"]),
        ("state.last != None", 'value = "${ upper(state.last) }"', ["GR125"]),
        ("params.who == None", 'value = "${ upper(params.who) }"', ["GR125"]),
    ],
)
def test_when_condition_narrows_nullable_values(when: str, node: str, codes: list[str]) -> None:
    try:
        compile_text(NULLABLE.format(when=when, node=node))
        diagnostics: list[str] = []
    except InvalidFlow as error:
        diagnostics = [diagnostic.code for diagnostic in error.diagnostics if isinstance(diagnostic, Diagnostic)]
    assert diagnostics == codes


def test_output_of_a_conditional_node_requires_a_default() -> None:
    with pytest.raises(InvalidFlow, match="GR123"):
        compile_text('[nodes.a]\nwhen = false\nvalue = 1\n[outputs]\nx = "${ a.out }"\n')
