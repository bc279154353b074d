"""The `exec` kind: a program run without a shell."""

from __future__ import annotations

import json
import shlex
from pathlib import Path
from typing import Any

from graft.plan.actions import ExecAction
from graft_dsl.declarations import BlockDecl, Expr, NodeDecl
from graft_dsl.grammar.node_kind import CheckContext, NodeKind
from graft_dsl.grammar.shapes import Argv
from graft_dsl.kinds.commands import MODIFIERS, check_command, command_fields
from graft_dsl.suggest import quoted


def check(checks: CheckContext, block: BlockDecl, node: NodeDecl) -> Any:
    argv = node.keys.get("exec")
    if argv is not None and isinstance(argv.items, list):
        checks.typing.expect_strings(block, node, argv.items, "an argument", or_file=True, or_files=True)
        _check_program(checks, node, argv.items)
    elif argv is not None:
        checks.typing.type_of(block, node, argv, ("list", "any"))
    return check_command(checks, block, node)


def _check_program(checks: CheckContext, node: NodeDecl, words: list[Expr]) -> None:
    """Warn if a whole command line is given as the program name."""
    line = words[0].tree[1] if len(words) == 1 and words[0].constant else None
    if not isinstance(line, str) or len(line.split()) < 2 or (Path(checks.flow.base) / line).exists():
        return
    parts = _split(line)
    checks.flow.report.warning(
        "GR213",
        f"{quoted(line)} is treated as a program name: `exec` does not split arguments",
        (*node.at, "exec", 0),
        suggestion=f"exec = {json.dumps(parts, ensure_ascii=False)}, or `run` for a shell command",
    )


def _split(line: str) -> list[str]:
    try:
        return shlex.split(line)
    except ValueError:  # unbalanced quotes
        return line.split()


def build(node: NodeDecl, numbers: dict[int, int]) -> ExecAction:
    return ExecAction(argv=node.keys["exec"].tree, **command_fields(node))


KIND = NodeKind(
    "exec",
    Argv(),
    "a program and its arguments, without a shell",
    'exec = ["convert", "${ item }", "out.png"]',
    check,
    build,
    MODIFIERS,
)
