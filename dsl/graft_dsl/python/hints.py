"""Translation of diagnostics from TOML syntax to Python syntax."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from attrs import evolve

from graft.expressions import FUNCTIONS
from graft_dsl.diagnostics import Diagnostic
from graft_dsl.grammar.foreign_syntax import FINALLY_HEADER
from graft_dsl.grammar.keys import TOP_LEVEL_KEYS
from graft_dsl.python.references import AS_VARIABLE
from graft_dsl.suggest import format_names

_TOP: Final = "at the top level"
FLOW_KEYS: Final = tuple(
    key for key in TOP_LEVEL_KEYS if key not in ("graft", "operators", "params", "nodes", "finally", "outputs")
)
"""The top-level keys that `@flow` accepts. The rest are derived from the function."""

HINTS_BY_HINT: Final[dict[str, tuple[str, str]]] = {
    "GR010": ("the table header", 'name the step where it is called: `.using(name="…")`'),
    "GR018": ("[", "pass another name as the first argument or `name=…`"),
    "GR019": ("[nodes", 'call a task, `shell("…")` or another step in the function'),
    "GR123": ("use `default(", "use `fn.default(step, fallback)`, or `default(…)` in an expression that is a string"),
    "GR126": ("use `default(", "use `fn.default(value, fallback)`, or test it with `.when(…)`"),
    "GR202": ("read the nodes", 'inside a `scope`, read its steps directly; use `expression("item")` for its item'),
    "GR301": ("with =", "pass it in the call"),
    "GR307": ("use `x or []`", "use `fn.default(x, [])` to replace None with an empty list"),
    "GR504": ("declare ", "declare it: `@flow(resources={…})`"),
}
"""Code -> (prefix of the TOML hint, Python hint)."""

_AFTER: Final = "call `.after(step)` on the dependent step"
HINTS_BY_MESSAGE: Final[dict[str, tuple[str, str]]] = {
    "GR010": ("unknown key `after`", _AFTER),
    "GR012": ("`needs` cannot be", _AFTER),
}
"""Code -> (prefix of the message, Python hint)."""

MESSAGE_REWRITES: Final = (
    (re.compile("`run`"), "`shell`"),
    (re.compile("`exec`"), "`exec_`"),
    (re.compile(r"(?<=`)params\.(?=\w)"), ""),
    (re.compile(r"^`([\w-]+)\.out`"), r"the result of `\1`"),
    (
        re.compile(r"^unknown key (\S+) in a `python` node"),
        r"\1 is neither a task parameter nor a step option",
    ),
)
"""Substitutions for messages."""

_FUNCTIONS: Final = "|".join(FUNCTIONS)
HINT_REWRITES: Final = (
    *MESSAGE_REWRITES,
    (re.compile(re.escape(FINALLY_HEADER)), "`with finally_():`"),
    (re.compile("this key or `needs`"), "this option or `.after(…)`"),
    (re.compile("to set it on a node, move it under .*"), "set it on the step"),
    (re.compile(r"^(for a shell command), write `.* \}`"), r'\1, pass `{"run": "COMMAND"}`'),
    (re.compile("move it to `finally`"), "move it into `with finally_():`"),
    (re.compile(r" \(in a flow file `[^`]*`\)"), ""),
    (re.compile(r"f'\{a\}(/?)\{b\}'"), r"`template('{}\1{}', a, b)`"),
    (re.compile(r"^did you mean `[\w-]+\.out[\w.]*(\.\w+)`"), r"did you mean `\1`"),
    (re.compile(r'"\$\{ (?:params\.)?([\w…]+) \}"'), r"\1"),
    (re.compile(r""""\$\{ .* or '' \}" replaces null"""), "`default(…, '')` replaces None"),
    (re.compile(r'"\$\{ (.*?) \}"'), r"`\1`"),
    (re.compile(rf"(?<![\w.])({_FUNCTIONS})\([^(),]+"), r"fn.\1(…"),
    (re.compile(r"(?<=[{,] )([a-z_]+) = "), r'"\1": '),
    (re.compile(r"\{ (.*) \}"), r"{\1}"),
    (re.compile(r"\b([a-z_]+) = "), r"\1="),
)
"""Substitutions for hints, applied in order."""


def translate_to_python(diagnostic: Diagnostic) -> Diagnostic:
    code, message, suggestion = diagnostic.code, diagnostic.message, diagnostic.suggestion
    if code == "GR010" and message.endswith(_TOP):
        message = message.replace(_TOP, "in `@flow`")
        return evolve(
            diagnostic, message=message, wanted=diagnostic.wanted and f"one of {format_names(FLOW_KEYS, limit=30)}"
        )
    if code == "GR025":
        return evolve(
            diagnostic, message="`shell` does not interpolate values into its command", suggestion=AS_VARIABLE
        )
    diagnostic = evolve(diagnostic, message=_substitute(message, MESSAGE_REWRITES))
    if code in HINTS_BY_MESSAGE and message.startswith(HINTS_BY_MESSAGE[code][0]):
        return evolve(diagnostic, suggestion=HINTS_BY_MESSAGE[code][1])
    if code in HINTS_BY_HINT and suggestion is not None and suggestion.startswith(HINTS_BY_HINT[code][0]):
        return evolve(diagnostic, suggestion=HINTS_BY_HINT[code][1])
    expected = diagnostic.wanted and _substitute(diagnostic.wanted, HINT_REWRITES)
    return evolve(diagnostic, suggestion=suggestion and _substitute(suggestion, HINT_REWRITES), wanted=expected)


def _substitute(text: str, spellings: Iterable[tuple[re.Pattern[str], str]]) -> str:
    for pattern, replacement in spellings:
        text = pattern.sub(replacement, text)
    return text
