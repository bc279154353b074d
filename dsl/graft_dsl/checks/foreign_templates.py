"""`{{ … }}` in a value or a script, which Graft does not evaluate.

It may be meant for another program, such as Docker or Jinja. So it is an error only if it names a value of this flow.
"""

from __future__ import annotations

import re
from typing import Final

from graft_dsl.declarations import FlowDecl
from graft_dsl.diagnostics import At
from graft_dsl.grammar.foreign_syntax import FOREIGN_TEMPLATE
from graft_dsl.suggest import quoted

_FLOW_VALUE: Final = (
    r"(?<!\$)\{\{\s*(?:(?:params|inputs)\.(?P<param>\w+)"
    r"|(?:(?:steps|tasks|needs)\.)?(?P<node>[\w-]+)\.out(?:puts)?)\b(?P<rest>[^{}]*?)\s*\}\}"
)


def check_foreign_template(flow: FlowDecl, text: str, at: At, *, is_script: bool = False) -> None:
    """Report the first template that names a param or a node. Otherwise warn about the first that looks like one."""
    if "{{" not in text:
        return
    for match in re.finditer(_FLOW_VALUE, text):
        if match["param"] in flow.params or any(node.name == match["node"] for node in flow.nodes()):
            value = f"params.{match['param']}" if match["param"] else f"{match['node']}.out"
            hint = _hint(value + match["rest"], is_script=is_script)
            escaped = "${ '{{' }" + match[0].removeprefix("{{")
            if is_script:  # A script is not a template, so the escape works only in a variable.
                hint += f'\nfor literal braces, use one too: env = {{ TEXT = "{escaped}" }}'
            else:
                hint += f" For literal braces, write `{escaped}`"
            flow.report.error("GR229", f"{quoted(match[0])} is not evaluated", at, span=match.span(), suggestion=hint)
            return
    if foreign := re.search(FOREIGN_TEMPLATE, text):
        hint = _hint(foreign[1], is_script=is_script)
        flow.report.warning("GR211", f"{quoted(foreign[0])} is not evaluated", at, span=foreign.span(), suggestion=hint)


def _hint(expression: str, *, is_script: bool) -> str:
    if is_script:
        return f'pass the value as a variable: env = {{ VALUE = "${{ {expression} }}" }}'
    return f"did you mean `${{ {expression} }}`?"
