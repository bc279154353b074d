"""Settings that an `undo` or `check` inherits from its step: `cwd`, `env`, the executor and the result format.

Its own keys take precedence, then the step's, then `[defaults]`.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from graft.expressions import walk
from graft.expressions.trees import free_vars
from graft.plan.actions import ACTIONS
from graft.plan.placement import LOCAL_EXECUTORS
from graft.plan.types import assignable, render_type
from graft_dsl.declarations import Expr, FlowDecl, NodeDecl
from graft_dsl.kinds.commands import LINES, is_json
from graft_dsl.suggest import quoted, with_article


def inherit_cwd_and_env(flow: FlowDecl, step: NodeDecl, attached: NodeDecl) -> None:
    """Copy the step's keys into `attached`. Both must have been checked, so that an error is reported once."""
    if attached.kind not in ("run", "exec"):
        return
    if "cwd" in step.keys and "cwd" not in attached.written and step.keys["cwd"] != attached.keys.get("cwd"):
        if attached.name == "undo" and _expects_flow_directory(flow, step.keys["cwd"], attached):
            flow.report.warning(
                "GR220",
                f"this undo has paths relative to the flow, so it does not inherit `cwd` from {quoted(step.name)}",
                attached.at,
                part="key",
                suggestion='set `cwd` on the undo; "." is the directory of the flow',
            )
        else:
            attached.keys["cwd"] = step.keys["cwd"]
    if "env" in step.keys:
        env = step.keys["env"]
        existing = attached.keys["env"].items if "env" in attached.keys else {}
        written = attached.written.get("env")
        own = {name: value for name, value in existing.items() if isinstance(written, dict) and name in written}
        # In an undo these no longer have the values that the step saw.
        changed = (f"{step.name}.out", "state.") if attached.name == "undo" else ()
        inherited = {
            name: value
            for name, value in env.items.items()
            if not any(f"{variable}.".startswith(changed) for variable in free_vars(value.tree))
        }
        items = existing | inherited | own
        tree = ("dict", *((("const", name), value.tree) for name, value in items.items()))
        attached.keys["env"] = Expr(tree, env.at, env.key, items=items)


def inherit_executor(step: NodeDecl, attached: NodeDecl) -> None:
    """Run `attached` on the engine of its step, with the same options. `process` is not inherited."""
    if attached.kind not in ACTIONS or not ACTIONS[attached.kind].has_executor:
        return
    if "executor" in step.keys and "executor" not in attached.written:
        executor = step.keys["executor"]
        attached.keys["executor"] = "thread" if executor in LOCAL_EXECUTORS else executor
    if inherited := step.keys.get("executor_options"):
        existing, written = attached.keys.get("executor_options", {}), attached.written.get("executor_options")
        own = {name: value for name, value in existing.items() if isinstance(written, dict) and name in written}
        attached.keys["executor_options"] = existing | inherited | own


def _expects_flow_directory(flow: FlowDecl, cwd: Expr | str, undo: NodeDecl) -> bool:
    """Return whether the undo names the step's directory, or a script that is only next to the flow.

    Earlier releases ran every undo next to the flow. Moved into `build`, `rm -rf build` would silently do nothing.
    """
    inputs = [undo.keys[key] for key in ("exec", "env") if key in undo.keys]
    words = _words(undo.keys.get("run", ""), *inputs)
    if isinstance(cwd, Expr) and any(free_vars(cwd.tree) & free_vars(value.tree) for value in inputs):
        return True
    if {word.partition("/")[0] for word in words} & {word.partition("/")[0] for word in _words(cwd)} - {"", "."}:
        return True
    base = Path(flow.base)
    return any(
        _is_script(base / word) and (isinstance(cwd, Expr) or not _is_script(base / cwd / word))
        for word in words
        if not os.path.isabs(word)
    )


def _words(*values: Expr | str) -> set[str]:
    """Return the constant words of `values`, normalized as paths."""
    texts = [value for value in values if isinstance(value, str)]
    for value in values:
        if isinstance(value, Expr):
            texts += (tree[1] for tree in walk(value.tree) if tree[0] == "const" and isinstance(tree[1], str))
    return {os.path.normpath(word) for text in texts for word in re.findall(r"[\w./-]+", text)}


def _is_script(path: Path) -> bool:
    return os.path.isfile(path) and (path.suffix in (".sh", ".py") or os.access(path, os.X_OK))


def inherit_result_format(flow: FlowDecl, step: NodeDecl, check: NodeDecl) -> None:
    """Copy the step's result format to its check, whose result substitutes for the step's."""
    if check.kind in ("run", "exec", "http"):
        if "output" not in check.written:
            _inherit_output(step, check)
        elif "output" in check.keys and step.each != "none" and not assignable(check.each, step.each):
            flow.report.error(
                "GR305",
                f"a `check` must return the same type as {quoted(step.name)}, but this returns "
                f"{with_article(render_type(check.each))}",
                (*check.at, "output"),
                expected=render_type(step.each),
                got=render_type(check.each),
                suggestion="remove it: a check inherits `output` from its step",
            )
    is_parsed = check.keys.get("output") == "json"
    if "returns" in step.keys or (is_parsed and step.each not in ("any", "none")):
        check.keys["returns"] = step.each


def _inherit_output(step: NodeDecl, check: NodeDecl) -> None:
    output = _output_of(step)
    if output is None:
        return
    if output in ("file", "files") and check.kind == "http" and step.kind != "http":
        check.keys["returns"] = step.each  # the response must not overwrite or replace the step's file
        return
    check.keys["output"] = output
    if "output_path" in step.keys and "output_path" not in check.written:
        check.keys["output_path"] = step.keys["output_path"]


def _output_of(step: NodeDecl) -> str | None:
    """Return the step's output mode, or None if a function's return type does not imply one."""
    if step.kind != "python":
        return str(step.keys.get("output", "json" if step.kind == "http" else "text"))
    if step.each == "none":
        return "none"
    return "json" if is_json(step.each) or step.each == LINES else None
