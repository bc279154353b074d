"""Python syntax for the settings that a simulation's hints suggest.

The simulator sees only the plan, so it writes every setting as TOML. Hints contain placeholders such as `…`, which
rules out a TOML parser.
"""

from __future__ import annotations

import re
from typing import Final

_SIM_SETTING: Final = re.compile(
    r'\[(?P<array>\[)?sim(?P<tables>(?:\.(?:\w+|"[^"]*"))*)\]\]? '
    r'(?P<key>\w+) = (?P<value>\{[^}]*\}|\[".*?"\]|"[^"]*"|true|…)'
)
_REWRITES: Final = {
    r'when = "default\(([\w-]+)\.out\.approved, false\)"': r".when(fn.default(\1.approved, False))",
    r'when = "([\w-]+)\.out\.approved"': r".when(\1.approved)",
    r"\bapproved = true": '"approved": True',
    r"\bretry = \{ attempts = (\d+) \}": r'retry={"attempts": \1}',
    r'\beffect = "': 'effect="',
    r"`\$\{ \S+\.key \}`": r"`ctx.undoes_key` (outside a task, \g<0>)",
}


def hint_for_file(hint: str, file: str) -> str:
    """Return a hint in the syntax of the file that it suggests changing."""
    if not file.endswith(".py"):
        return hint
    for pattern, replacement in _REWRITES.items():
        hint = re.sub(pattern, replacement, hint)
    return _SIM_SETTING.sub(_sim_argument, hint)


def _sim_argument(setting: re.Match[str]) -> str:
    value = "True" if setting["value"] == "true" else setting["value"]
    if value.startswith("{"):
        entries = re.sub(r'"?([\w.-]+)"? = ', r'"\1": ', value[1:-1].strip())
        value = f"{{{entries}}}"
    value = f'{{"{setting["key"]}": {value}}}'
    if setting["array"]:
        value = f"[{value}]"
    for bare, quoted in reversed(re.findall(r'(\w+)|"([^"]*)"', setting["tables"])):
        value = f'{{"{bare or quoted}": {value}}}'
    return f"@flow(sim={value})"
