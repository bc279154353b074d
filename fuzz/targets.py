"""Fuzz targets, one for each kind of input that Graft reads from untrusted sources or from disk.

A target accepts arbitrary bytes and raises only on a bug in Graft. Its docstring states the property it checks; cleanly
rejecting malformed input also passes. The test suite runs every target on its seeds and on random input, without
atheris.
"""

from __future__ import annotations

import linecache
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import Any

from fuzz.flows import apply_edit, generate_flow
from fuzz.messages import read_message
from fuzz.programs import generate_program
from fuzz.requests import send
from graft.api.plans import decode_untrusted_plan
from graft.api.wire import pack, unpack
from graft.config.syntax import ConfigSyntaxError, parse
from graft.engine.commands import decode_command, encode_command
from graft.engine.graph import plan_graph
from graft.errors import AbsentValue, ExpressionError, GraftError, InvalidFlow, PlanError, UsageError
from graft.expressions import Budget, compile_tree, free_vars, render
from graft.plan import decode, encode
from graft.plan.error_types import InvalidErrorType, canonical_pattern, matches
from graft.plan.patterns import MatchLimitExceeded, PatternError, compile_pattern
from graft.plan.types import assignable, parse_type, problems, render_type
from graft.programs.dag_builder import inspection
from graft.storage.segment_log import SALT_BYTES, find_frame, is_intact, read_frame
from graft.transport import peers
from graft.worker.inputs import trees_of
from graft_dsl import compile_documents, compile_file, compile_text, format_text, render_graph, to_toml
from graft_dsl import render as render_diagnostics
from graft_dsl.diagnostics import Diagnostic
from graft_dsl.expressions import ExpressionScope, Parsed, check, parse_bare, parse_expression, parse_template
from graft_dsl.importers.crontab import import_crontab
from graft_dsl.importers.github_actions import import_workflow
from graft_dsl.python.builder import build_flow

SCOPE = ExpressionScope(
    types={
        "params": parse_type({"n": "int", "who": "string?", "xs": "list[int]", "rows": [{"sku": "string"}]}),
        "run": parse_type({"id": "string", "started_at": "datetime"}),
        "a.out": parse_type({"total": "int", "at": "date"}),
        "b.out": "any",
        "item": "any",
        "secrets.T": "string",
    },
    maybe_absent={"a.out"},
    nodes=["a", "b"],
    forbidden={"secrets": "they go only into env"},
)
VALUES: dict[str, Any] = {
    "params": {"n": 3, "who": None, "xs": [1, 2, 3], "rows": [{"sku": "x"}, {"sku": "y"}]},
    "run": {"id": "r", "started_at": "2026-03-01T00:00:00Z"},
    "b.out": {"a": [1, {"b": "é"}], "n": 0.5},
    "item": "text",
}
BUDGET = Budget(max_operations=20_000, max_bytes=256 * 1024)
INSPECTION = inspection()


def expression(data: bytes) -> None:
    """Check that error spans are in bounds, and that a valid expression round-trips and has its inferred type."""
    text = data.decode("utf-8", "replace")
    for read in (parse_expression, parse_bare):
        _check_parsed(read(text, ["item"]))


def template(data: bytes) -> None:
    """Check the same properties as `expression`, for a template string."""
    _check_parsed(parse_template(data.decode("utf-8", "replace"), ["item"]))


def plan(data: bytes) -> None:
    """Check that a plan has a canonical encoding and a graph, and that its expressions evaluate or fail cleanly."""
    try:
        decoded = decode_untrusted_plan(data)
    except PlanError:
        return
    canonical = encode(decoded)
    assert encode(decode(canonical)) == canonical
    plan_graph(decoded, "")
    for node in (node for block in decoded.blocks for node in (*block.nodes, *block.finals)):
        problems(node.returns or "any", VALUES)
        for tree in (node.when, node.for_each and node.for_each.items, *trees_of(node)):
            if tree is not None:
                _evaluate(tree)


def type_text(data: bytes) -> None:
    """Check that a type round-trips through its string form."""
    try:
        parsed = parse_type(data.decode("utf-8", "replace"))
    except ValueError:
        return
    assert repr(parse_type(render_type(parsed))) == repr(parsed)
    assert assignable(parsed, parsed)
    problems(parsed, VALUES)


def flow_file(data: bytes) -> None:
    """Check that diagnostics are in bounds, and that formatting a valid flow preserves its plan."""
    text = data.decode("utf-8", "replace")
    try:
        compiled = compile_text(text).plan
    except InvalidFlow as error:
        _check_locations(error, text)
        return
    assert encode(compile_text(format_text(text)).plan) == encode(compiled)
    for form in ("text", "mermaid", "dot", "svg", "json"):
        render_graph(compiled, form)


def _check_locations(error: InvalidFlow, text: str) -> None:
    lines = text.removeprefix("\ufeff").replace("\r\n", "\n").split("\n")
    diagnostics = [item for item in error.diagnostics if isinstance(item, Diagnostic)]
    assert diagnostics
    for item in diagnostics:
        assert 1 <= item.line <= len(lines), item
        assert 1 <= item.column <= len(lines[item.line - 1]) + 1, item
        assert item.end_column > item.column, item
    assert render_diagnostics(diagnostics, color=True)


def right_flow(data: bytes) -> None:
    """Check that a generated flow compiles, and that an invalid edit is reported at its location."""
    text = generate_flow(data[1:])
    compile_text(text)
    changed = apply_edit(text, data[0] if data else 0)
    try:
        compile_text(changed.text)
    except InvalidFlow as error:
        diagnostics = [item for item in error.diagnostics if isinstance(item, Diagnostic)]
    else:
        raise AssertionError(f"invalid flow compiled:\n{changed.text}")
    line = changed.text.count("\n", 0, changed.start) + 1
    first = changed.start - changed.text.rfind("\n", 0, changed.start)
    last = first + changed.end - changed.start
    reported = any(item.line == line and item.column <= last and item.end_column >= first for item in diagnostics)
    assert reported, render_diagnostics(diagnostics)


def program(data: bytes) -> None:
    """Check that diagnostics are in bounds, and that a valid Python flow has the same plan as its export."""
    text = generate_program(data)
    with TemporaryDirectory() as directory:
        file = Path(directory, "program.py")
        file.write_text(text)
        linecache.checkcache()
        documents = build_flow(lambda: _load_module(file), "drawn", file.name, file.parent, INSPECTION, 5.0)
        try:
            compiled = compile_documents(documents, file.parent).plan
        except InvalidFlow as error:
            _check_locations(error, text)
            return
        for name, document in documents.items():
            Path(directory, name).write_text(to_toml(document.table), newline="")
        assert encode(compile_file(Path(directory, next(iter(documents)))).plan) == encode(compiled)


def _load_module(file: Path) -> ModuleType:
    module = ModuleType(file.stem)
    module.__file__ = str(file)
    exec(compile(file.read_text(), file, "exec"), vars(module))
    return module


def crontab(data: bytes) -> None:
    """Check that every imported crontab line yields a syntactically valid flow file."""
    text = data.decode("utf-8", "replace")
    for has_user in (False, True):
        for draft in import_crontab(text, zone="UTC", has_user=has_user)[0].values():
            _check_syntax(draft.text())


def workflow(data: bytes) -> None:
    """Check that an imported GitHub Actions workflow yields a syntactically valid flow file."""
    try:
        draft = import_workflow(parse(data.decode("utf-8", "replace"), "yaml").tree, "ci")
    except ConfigSyntaxError, UsageError:
        return
    _check_syntax(draft.text())


def _check_syntax(text: str) -> None:
    """Check the syntax of a generated flow file. Other errors may be inherited from the imported source."""
    try:
        compile_text(text)
    except InvalidFlow as error:
        _check_locations(error, text)
        codes = {item.code for item in error.diagnostics if isinstance(item, Diagnostic)}
        assert "GR001" not in codes, text


def log_entry(data: bytes) -> None:
    """Check that a log entry raises ValueError or decodes to a command with a canonical encoding."""
    try:
        command = decode_command(data)
    except ValueError:
        return
    canonical = encode_command(command)
    assert encode_command(decode_command(canonical)) == canonical


def frame(data: bytes) -> None:
    """Check that a complete frame lies within its log segment."""
    salt = data[:SALT_BYTES]
    for candidate in (read_frame(data, 0, salt), find_frame(data, 0, salt, 0)):
        if candidate is not None:
            assert candidate.end > 0
            assert not is_intact(data, candidate) or candidate.end <= len(data)


def protobuf(data: bytes) -> None:
    """Check that a record round-trips, and that a request is served or rejected without damaging the member."""
    try:
        kind, decoded = read_message(data)
    except ValueError:
        return
    if isinstance(kind, str):
        with suppress(GraftError):
            send(kind, decoded)
    else:
        _check_record(kind, decoded)


def _check_record(kind: type, message: Any) -> None:
    try:
        record: Any = unpack(kind, message)
    except ValueError, PlanError:
        return
    decoded = message.FromString(pack(record).SerializeToString())
    assert repr(unpack(kind, decoded)) == repr(record)


def message(data: bytes) -> None:
    """Check that a peer message raises ValueError or round-trips."""
    try:
        decoded = peers.decode_message(data)
    except ValueError:
        return
    encoded = peers.encode_message(decoded)
    assert peers.encode_message(peers.decode_message(encoded)) == encoded


def pattern(data: bytes) -> None:
    """Check that pattern matching is deterministic and does bounded work."""
    text, _, value = data.decode("utf-8", "replace").partition("\0")
    with suppress(PatternError, MatchLimitExceeded):
        compiled = compile_pattern(text)
        assert compiled.matches(value) == compiled.matches(value)


def error_type(data: bytes) -> None:
    """Check that an error type pattern has a canonical spelling."""
    try:
        canonical = canonical_pattern(data.decode("utf-8", "replace"))
    except InvalidErrorType:
        return
    assert canonical_pattern(canonical) == canonical
    assert matches(canonical, canonical)


TARGETS: dict[str, Callable[[bytes], None]] = {
    "crontab": crontab,
    "error_type": error_type,
    "expression": expression,
    "flow_file": flow_file,
    "frame": frame,
    "log_entry": log_entry,
    "message": message,
    "pattern": pattern,
    "plan": plan,
    "program": program,
    "protobuf": protobuf,
    "right_flow": right_flow,
    "template": template,
    "type_text": type_text,
    "workflow": workflow,
}


def _check_parsed(parsed: Parsed) -> None:
    checked = check(parsed, SCOPE)
    for problem in parsed.problems + checked.problems + check(parsed, SCOPE, "bool").problems:
        assert 0 <= problem.start < problem.end <= max(1, len(parsed.text)), problem
    if parsed.problems:
        return
    assert parsed.refs == free_vars(parsed.tree)
    reparsed = parse_expression(render(parsed.tree), ["item"])
    assert not reparsed.problems, reparsed
    assert repr(reparsed.tree) == repr(parsed.tree), render(parsed.tree)
    result = _evaluate(parsed.tree)
    if result and not checked.problems:
        assert not problems(checked.type, result[0]), (checked.type, result)


def _evaluate(tree: Any) -> tuple[Any] | None:
    """Return the value of `tree` as a 1-tuple, or None if evaluation fails."""

    def lookup(name: str) -> Any:
        if name not in VALUES:
            raise AbsentValue(f"there is no {name}")
        return VALUES[name]

    try:
        return (compile_tree(tree)(lookup, BUDGET),)
    except ExpressionError:
        return None
