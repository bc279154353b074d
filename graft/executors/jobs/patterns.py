"""The file patterns that a step spells out.

Opening a file that a copy omits is an error, but a pattern just matches less, so it is checked before the step runs.
"""

from __future__ import annotations

import ast
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from graft.files import read_file
from graft.plan import Node
from graft.plan.actions import PythonAction

MAX_INPUT_BYTES: Final = 4096  # larger inputs are data
_WORD: Final = re.compile(r"[\w./*?-]+")
_LISTINGS: Final = {"find", "ls", "listdir", "scandir", "iterdir", "walk", "glob", "rglob"}


def file_patterns(node: Node, inputs: bytes, base: Path) -> set[str]:
    """Return the glob patterns in a step's action, function and inputs, and those of the directories that it lists."""
    text = re.sub(r"output_path=(['\"]).*?\1", "", repr(node.action))
    strings = [text, inputs.decode(errors="replace") if len(inputs) <= MAX_INPUT_BYTES else ""]
    calls: set[str] = set()
    if isinstance(node.action, PythonAction):
        for item in _syntax_nodes(node.action.target, base):
            if isinstance(item, ast.Constant) and isinstance(item.value, str) and " " not in item.value:
                strings.append(item.value)
            elif isinstance(item, ast.Attribute):
                calls.add(item.attr)
    words = set(_WORD.findall(re.sub(r"\\[nt]", " ", " ".join(strings))))
    names = {word for word in words if word.strip("./*?")}
    patterns = {name for name in names if "*" in name}
    if (calls | words) & _LISTINGS:
        patterns |= {f"{name}/{pattern}" for name in names - patterns for pattern in patterns or "*"}
    return patterns


def _syntax_nodes(target: str, base: Path) -> list[ast.AST]:
    """Return the syntax of a function in the flow's directory, and of the globals that it names."""
    module, _, name = target.partition(":")
    with suppress(OSError, SyntaxError, ValueError, RecursionError):
        body = ast.parse(read_file(base / f"{module.removesuffix('.py').replace('.', '/')}.py")).body
        definitions = {getattr(item, "name", ""): item for item in body}
        definitions |= {ast.unparse(item.targets[0]): item for item in body if isinstance(item, ast.Assign)}
        nodes: list[ast.AST] = [ast.Name(name, ast.Load())]
        for node in nodes:
            if isinstance(node, ast.Name) and (definition := definitions.pop(node.id, None)):
                vars(definition).pop("decorator_list", None)  # their patterns describe outputs
                nodes.extend(ast.walk(definition))
        return nodes
    return []
