"""Repair of imported flows so that they pass `graft check`. Each compile error becomes a review note."""

from __future__ import annotations

import pathlib
from typing import Any, Final

from graft.errors import UsageError
from graft_dsl.compiler import inspect_text
from graft_dsl.importers.draft import Draft, Path, todo

MAX_ROUNDS: Final = 10


def compile_errors(draft: Draft) -> list[tuple[tuple[Any, ...], str]]:
    """Return the location and the message of each error in the draft."""
    analysis = inspect_text(draft.text(), filename="flow.toml", base=pathlib.Path(), allow_outside=True)
    if analysis.flow is None:
        return [((), diagnostic.message) for diagnostic in analysis.diagnostics]
    return [(error.at, error.message) for error in analysis.flow.report.pending if error.severity == "error"]


def replace_invalid_parts(draft: Draft) -> None:
    """Replace invalid nodes by ones that fail, and drop invalid settings. Raises UsageError if that does not help."""
    for _ in range(MAX_ROUNDS):
        if not (errors := compile_errors(draft)):
            return
        for location, message in errors:
            _replace(draft, location, message)
    raise UsageError(f"this workflow cannot be imported: {errors[0][1]}", hint="fix the workflow and import it again")


def _replace(draft: Draft, location: tuple[Any, ...], message: str) -> None:
    document = draft.document
    match location:
        case ("nodes", _, *_):
            _replace_node(draft, location, message)
        case ("params", name, *_):
            document["params"][name] = {"type": document["params"][name]["type"]}
            draft.add_note(("params", name), f"dropped the default and options: {message}")
        case ("schedules" | "concurrency" | "defaults" | "secrets" as key, *_) if key in document:
            draft.add_note((), f"`{key}` was dropped: {message}. It was {document.pop(key)}")
            for name in document["nodes"] if key == "defaults" else ():
                _replace_node(draft, ("nodes", name), message)


def _replace_node(draft: Draft, location: tuple[Any, ...], message: str) -> None:
    node = draft.document
    path: Path = ()
    while len(location) > 1 and location[0] == "nodes" and location[1] in node.get("nodes", ()):
        node, path, location = node["nodes"][location[1]], (*path, *location[:2]), location[2:]
    if not path or location[:1] == ("needs",):  # GitHub rejects unknown and circular needs as well
        return
    draft.add_note(path, f"not translated: {message}" + (f". The command was: {node['run']}" if "run" in node else ""))
    for key in node.keys() - {"needs", "join", "on_failure"}:
        del node[key]
    node |= todo(f"not translated: {message}")
