"""Template strings as shell commands: `shell(t"convert {name}")`.

Each value travels in an environment variable, which the script reads in double quotes. Quoting the value into the
script was rejected: a DAG does not have it yet, and a secret would be stored in the plan.
"""

from __future__ import annotations

from collections.abc import Mapping
from string.templatelib import Interpolation, Template, convert
from typing import Any, Final

from graft_dsl.grammar.interpreters import VALUE_PREFIX, script_contexts
from graft_dsl.python.references import Misuse, Reference, template

_IN_QUOTES: Final = ("inside quotes", "end the quotes before it; the value is one word without them")
_IN_DOCUMENT: Final = ("inside a here-document", "pass the text in `stdin`, or the value in `env`")
_MISPLACED: Final = {
    "'": _IN_QUOTES,
    '"': _IN_QUOTES,
    "<<": _IN_DOCUMENT,
    "<<'": _IN_DOCUMENT,
    "\\": ("after a backslash", "remove the backslash"),
    "$": ("after `$`", "remove the `$`; for a variable of the shell, double the braces: `${{HOME}}`"),
    "((": ("inside arithmetic, which would evaluate it", "compute the result in the flow"),
}


def expand_command(command: Template, keys: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
    """Return the script of a template string, and the step's keys with its values added to `env`. Raises Misuse."""
    script = ""
    values: dict[str, Any] = {}
    for part in command:
        if isinstance(part, str):
            script += part
            continue
        if misplaced := _MISPLACED.get(_context_after(script)):
            where, hint = misplaced
            raise Misuse(f"`{{{part.expression}}}` is {where}", hint, code="GR604")
        # Numbered, so that renaming a variable of the flow changes neither its plan nor a recorded call.
        name = f"{VALUE_PREFIX}{len(values) + 1}"
        values[name] = _formatted(part)
        if isinstance(values[name], list | tuple | set | Mapping | Template | None):
            hint = "convert it to a string, or pass a list of arguments to `exec_`"
            raise Misuse(f"`{{{part.expression}}}` is not one word", hint, code="GR604")
        script += f'"${name}"'

    key = "env_" if "env_" in keys else "env"
    env = keys.get(key, {})
    if not isinstance(env, Mapping):
        raise Misuse("with a template string, `env` must be a dict", 'write `env={"NAME": value}`', code="GR604")
    return script, {**keys, key: {**env, **values}} if values else dict(keys)


def _context_after(script: str) -> str:
    context = script_contexts(script)[-1]
    if context != "(":
        return context
    if script.count("((") > script.count("))"):
        return "(("
    return "$" if script.endswith("$") and not script.endswith("\\$") else context


def _formatted(part: Interpolation[Any]) -> Any:
    if isinstance(part.value, Reference) and part.conversion in (None, "s"):
        return template(f"{{:{part.format_spec}}}", part.value) if part.format_spec else part.value
    value = convert(part.value, part.conversion)
    return format(value, part.format_spec) if part.format_spec else value
