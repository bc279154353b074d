"""The reader for `*.flowtest.toml`. Each test case is a `[sim]` override plus expectations.

::

    [tests.declined]
    params = { order_id = "ord_1" }
    mock.charge = { errors = ["http.402"] }
    status = "failed"
    steps = { pick = "skipped" }
    expect = ["attempts('charge') == 1"]
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from attrs import frozen

from graft.errors import InvalidFlow
from graft.plan.sim_settings import Expectation
from graft.statuses import FINAL
from graft_dsl.compiler import Compiled
from graft_dsl.diagnostics import Diagnostic, DiagnosticReport, render
from graft_dsl.grammar.keys import SIM
from graft_dsl.grammar.shapes import (
    Anything,
    ErrorType,
    Fields,
    InvariantExpression,
    KeySpec,
    ListOf,
    OneOf,
    TableOf,
    Text,
)
from graft_dsl.reader.files import check_readable, read_source
from graft_dsl.reader.sim_override import SimOverride
from graft_dsl.reader.values import INVALID, ValueReader
from graft_dsl.suggest import quoted
from graft_dsl.toml.document import parse_document
from graft_dsl.toml.locations import Path as KeyPath
from graft_dsl.toml.locations import TomlSource

SUFFIX: Final = ".flowtest.toml"
_FINAL_STATUSES: Final = tuple(sorted(FINAL))
CASE: Final = Fields(
    {
        "doc": KeySpec(Text(empty=True), "a description of the test"),
        "params": KeySpec(SIM.keys["params"].shape, "params of the run"),
        "mock": KeySpec(SIM.keys["mock"].shape, "mock behavior, as in `[sim.mock]`"),
        "status": KeySpec(OneOf(_FINAL_STATUSES, "succeeded"), "the expected run status"),
        "error": KeySpec(ErrorType(), "the expected error type"),
        "outputs": KeySpec(TableOf(Anything()), "a subset of the expected outputs"),
        "steps": KeySpec(TableOf(OneOf(("pending", *_FINAL_STATUSES)), "name of a step"), "the expected step statuses"),
        "expect": KeySpec(ListOf(InvariantExpression()), "assertions on the finished run, as in `[[sim.invariant]]`"),
    },
    example='{ params = { id = "1" }, status = "failed" }',
)
FILE: Final = Fields(
    {
        "flow": KeySpec(Text("a path"), "the flow, relative to this file (default: the flow of the same name)"),
        "tests": KeySpec(TableOf(CASE, "name of a case"), "the test cases", required=True),
    }
)
_FORMS: Final = {"outputs": dict, "expect": list}
"""Keys for which only the container type can be checked without the flow."""

CompileFlow = Callable[[str, SimOverride], Compiled]
"""Compiles the flow at a path with a `[sim]` override. Raises InvalidFlow."""


@frozen
class FlowCase:
    name: str
    compiled: Compiled
    expected: Expectation
    flow: str = ""  # the FLOW argument that was compiled


def read_flow_tests(path: Path, compile_flow: CompileFlow, named: str = "") -> list[FlowCase]:
    """Read the test cases in a file, or raise InvalidFlow with the errors in it and in the flow.

    `named` is the flow to test if the file does not specify one.
    """
    if (problem := check_readable(path)) is not None:
        diagnostic = Diagnostic(*problem, str(path), 1, 1, 2)
        raise InvalidFlow(render([diagnostic]), (diagnostic,))
    source, report = read_source(path, str(path))
    document = None if report.errors else parse_document(source, report)
    tests = {} if document is None else _tests(document, report)
    flow = _named_flow(path, document or {}, report, named)
    cases: list[FlowCase] = []
    diagnostics = dict.fromkeys(report.diagnostics())
    for name, (table, expected) in tests.items() if flow else ():
        try:
            cases.append(FlowCase(name, compile_flow(flow, _splice(source, name, table)), expected, flow))
        except InvalidFlow as error:
            diagnostics |= {diagnostic: None for diagnostic in error.diagnostics if isinstance(diagnostic, Diagnostic)}
    if any(diagnostic.severity == "error" for diagnostic in diagnostics):
        raise InvalidFlow(render(list(diagnostics)), tuple(diagnostics))
    return cases


def _named_flow(path: Path, document: dict[str, Any], report: DiagnosticReport, named: str) -> str:
    """Return the path of the flow under test, or "" after reporting an error."""
    if "flow" not in document:
        return named or str(path.parent / _default_flow(path))
    read = ValueReader(report).read(FILE.keys["flow"].shape, document["flow"], ("flow",))
    return "" if read is INVALID else str(path.parent / read)


def _default_flow(path: Path) -> str:
    """Return the name of the flow file that shares the test file's stem."""
    stem = path.name.removesuffix(SUFFIX)
    names = (f"{stem}.toml", f"{stem}.flow.toml", f"{stem}.py")
    return next((name for name in names if (path.parent / name).is_file()), names[0])


def _tests(document: dict[str, Any], report: DiagnosticReport) -> dict[str, tuple[dict[str, Any], Expectation]]:
    """Return each case's raw table and expectation."""
    values = ValueReader(report)
    unknown = document.keys() - FILE.keys.keys()
    for key in unknown:
        values.report_unknown_key(key, FILE.keys, (key,), "at the top level of a test file")
    if "tests" not in document and not unknown:
        report.error("GR019", "the file has no tests", (), expected="a table `[tests.NAME]` for each case")
    tests = document.get("tests", {})
    if not isinstance(tests, dict):
        values.report_wrong_type(FILE.keys["tests"].shape, tests, ("tests",))
        return {}
    for name, case in tests.items():
        if not isinstance(case, dict):
            values.report_wrong_type(CASE, case, ("tests", name), CASE.example)
    return {name: (case, _expectation(values, name, case)) for name, case in tests.items() if isinstance(case, dict)}


def _expectation(values: ValueReader, name: str, case: dict[str, Any]) -> Expectation:
    read: dict[str, Any] = {}
    for key, value in case.items():
        at = ("tests", name, key)
        if key not in CASE.keys:
            values.report_unknown_key(key, CASE.keys, at, f"in {quoted(name)}")
        elif key in ("status", "error", "steps", "doc"):
            parsed = values.read(CASE.keys[key].shape, value, at)
            if parsed is not INVALID:
                read[key] = parsed
        elif not isinstance(value, _FORMS.get(key, object)):
            values.report_wrong_type(CASE.keys[key].shape, value, at)
        elif key == "outputs":
            read[key] = value
    succeeds = read.get("status", "succeeded") == "succeeded"
    if succeeds and "error" in read:
        values.report.error("GR020", "a successful run has no `error`", ("tests", name, "error"), part="key")
    if not succeeds and "outputs" in read:
        values.report.error("GR020", "only a successful run has `outputs`", ("tests", name, "outputs"), part="key")
    read.pop("doc", None)
    return Expectation(**read)


def _splice(source: TomlSource, name: str, case: dict[str, Any]) -> SimOverride:
    """Build the `[sim]` override for a case, with its source locations."""
    at = ("tests", name)
    table: dict[str, Any] = {key: case[key] for key in ("params", "mock") if key in case}
    places: dict[KeyPath, KeyPath] = {("sim",): at}
    places |= {("sim", key): (*at, key) for key in table}
    assertions = case.get("expect", [])
    if isinstance(assertions, list):
        table["invariant"] = [{"at_end": assertion} for assertion in assertions]
        places |= {("sim", "invariant", n, "at_end"): (*at, "expect", n) for n in range(len(assertions))}
    return SimOverride(table, source, places)


def find_flow_tests(paths: tuple[str, ...]) -> Iterator[tuple[Path, str]]:
    """Yield the test files for the given tests, flows and directories, each with its `file:flow` name or ""."""
    for path in map(Path, paths):
        if path.is_dir():
            files = sorted(file for file in path.rglob(f"*{SUFFIX}") if not _is_hidden(file.relative_to(path)))
            yield from ((file, "") for file in files)
        elif path.name.endswith(SUFFIX):
            yield path, ""
        else:
            yield _tests_of(path), str(path) if ":" in path.name else ""


def _tests_of(flow: Path) -> Path:
    """Return a flow's test file, e.g. `shop/orders.flowtest.toml` for `shop.orders:checkout`."""
    target, colon, _ = flow.name.partition(":")
    if colon and not target.endswith((".py", ".toml")):
        return flow.parent / f"{target.replace('.', '/')}{SUFFIX}"
    stem = target.removesuffix(".toml").removesuffix(".py").removesuffix(".flow")
    return flow.with_name(f"{stem}{SUFFIX}")


def _is_hidden(path: Path) -> bool:
    return any(part.startswith(".") for part in path.parts)
