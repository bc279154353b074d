"""Environment and output handling shared by `run`, `exec` and `http`."""

from __future__ import annotations

from collections.abc import Sequence
from glob import has_magic
from itertools import dropwhile
from typing import Any

from graft.plan import Tree
from graft.plan.artifacts import FILE
from graft.plan.types import head, members_of, required
from graft_dsl.declarations import BlockDecl, Expr, NodeDecl
from graft_dsl.grammar.executors import EXECUTOR, EXECUTOR_OPTIONS
from graft_dsl.grammar.modifiers import ARTIFACTS, CWD, ENV, HEARTBEAT, OUTPUT, OUTPUT_PATH, SKIP_ON, STDIN
from graft_dsl.grammar.node_kind import CheckContext
from graft_dsl.suggest import quoted

MODIFIERS = (ENV, STDIN, CWD, OUTPUT, OUTPUT_PATH, SKIP_ON, EXECUTOR, EXECUTOR_OPTIONS, HEARTBEAT, ARTIFACTS)

EMPTY: Tree = ("dict",)
LINES: Any = ("list", "string")
JSON_TYPES = frozenset({"int", "float", "bool", "record", "table", "list"})
CHECK_NEGATIVE_EXIT_CODES = (1,)  # a `check` exits with 1 for "no", like `test` and `grep`
OUTPUT_TYPES: dict[str, Any] = {
    "text": "string",
    "lines": LINES,
    "json": "any",
    "none": "none",
    "file": FILE,
    "files": ("list", FILE),
}
FILE_OUTPUTS = {
    "file": ("a path in `output_path`", 'output_path = "result.bin"'),
    "files": ("a glob pattern in `output_path`", 'output_path = "parts/*.csv"'),
}
"""Output mode -> (required `output_path`, example)."""


def is_check(node: NodeDecl) -> bool:
    return node.of is not None and node.name == "check"


def tree(expr: Expr | None) -> Tree | None:
    return None if expr is None else expr.tree


def path(value: Expr | str | None) -> Tree | str | None:
    return value.tree if isinstance(value, Expr) else value


def command_fields(node: NodeDecl) -> dict[str, Any]:
    """Return the fields common to `RunAction` and `ExecAction`."""
    get = node.keys.get
    return {
        "env": tree(get("env")) or EMPTY,
        "stdin": tree(get("stdin")),
        "output": get("output", "text"),
        "output_path": path(get("output_path")),
        "cwd": path(get("cwd")),
        "skip_on": tuple(sorted(set(get("skip_on", CHECK_NEGATIVE_EXIT_CODES if is_check(node) else ())))),
    }


def check_command(checks: CheckContext, block: BlockDecl, node: NodeDecl) -> Any:
    keys, typing = node.keys, checks.typing
    env = keys.get("env")
    if env is not None:
        for name, expr in env.items.items() if isinstance(env.items, dict) else ():
            if not name or not name.isprintable() or any(c in name for c in "= "):
                text, expected = f"invalid environment variable name {quoted(name)}", "a name without `=` or spaces"
                checks.flow.report.error("GR017", text, expr.at, part="key", expected=expected)
        typing.expect_strings(block, node, env.items.values(), "an environment variable", or_file=True, or_files=True)
    if "stdin" in keys:
        typing.expect_strings(block, node, [keys["stdin"]], "`stdin`", or_file=True)
    check_artifacts(checks, block, node)
    if isinstance(keys.get("cwd"), Expr):
        typing.expect_strings(block, node, [keys["cwd"]], "`cwd`")
    if "output" not in keys and "returns" in keys and is_json(keys["returns"]):
        keys["output"] = "json"
    return check_output(checks, block, node, "text")


def is_json(returns: Any) -> bool:
    """Return whether `returns` implies JSON output. Dates and lists of strings are printed as plain text."""
    plain = required(returns)
    return all(head(member) in JSON_TYPES for member in members_of(plain)) and plain != LINES


def check_artifacts(checks: CheckContext, block: BlockDecl, node: NodeDecl) -> None:
    patterns = node.keys.get("artifacts", ())
    templates = [pattern for pattern in patterns if isinstance(pattern, Expr)]
    checks.typing.expect_strings(block, node, templates, "a pattern in `artifacts`")
    check_patterns(checks, node, "artifacts", patterns)


def check_patterns(checks: CheckContext, node: NodeDecl, key: str, patterns: Sequence[str | Expr]) -> None:
    """Report glob patterns under `key` that leave the working directory other than by a literal prefix."""
    for index, pattern in enumerate(patterns):
        at = (*node.at, key) if node.keys[key] == pattern else (*node.at, key, index)
        if isinstance(pattern, Expr):
            text = pattern.parsed.text
            if text.startswith("/") or ".." in text.split("/"):
                message = f"{quoted(text)} is outside the step's working directory"
                checks.flow.report.error("GR014", message, at, suggestion="only a pattern without `${…}` may leave it")
        elif ".." in dropwhile(lambda name: not has_magic(name), pattern.split("/")):
            message = f"{quoted(pattern)} has `..` after a wildcard"
            checks.flow.report.error("GR014", message, at, suggestion="name the directory before the first wildcard")


def check_output(checks: CheckContext, block: BlockDecl, node: NodeDecl, default: str) -> Any:
    """Check `output` and `output_path`, and return the result type."""
    if isinstance(node.keys.get("output_path"), Expr):
        checks.typing.expect_strings(block, node, [node.keys["output_path"]], "`output_path`")
    output = node.keys.get("output", default)
    at, report = (*node.at, "output_path"), checks.flow.report
    if "output_path" in node.keys and output not in FILE_OUTPUTS and "output" in node.written:
        report.error("GR023", '`output_path` requires `output = "file"` or `"files"`', at, part="key")
    if output in FILE_OUTPUTS and "output_path" not in node.written:
        requirement, hint = FILE_OUTPUTS[output]
        report.error("GR019", f'`output = "{output}"` requires {requirement}', (*node.at, "output"), suggestion=hint)
    elif output == "files" and "output_path" in node.keys:  # otherwise already reported
        check_patterns(checks, node, "output_path", [node.keys["output_path"]])
    return OUTPUT_TYPES[output]
