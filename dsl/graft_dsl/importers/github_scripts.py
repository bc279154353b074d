"""Detection of scripts that would behave differently after import.

GitHub pastes the value of `${{ … }}` into the script before the shell parses it. An imported step reads a variable
instead, which is equivalent only if the shell expands it there and the value holds no shell syntax.
"""

from __future__ import annotations

import re
from typing import Final

_HERE_DOCUMENT: Final = re.compile(r"""<<-?[ \t]*(['"\\]?)([A-Za-z_][\w-]*)""")
_COMMAND_START: Final = re.compile(r"(?:\A|(?<!\\)\n|[;&|(`]|\b(?:if|then|else|do))[ \t]*\Z")
_BACKGROUND: Final = re.compile(r"(?<![&<>|;])&(?![&>])|\bsetsid\b|--daemon")
_HARMLESS: Final = re.compile(r"\s*(?:(?:echo|printf|true|false|exit|test|sleep|\[)(?:\s[^>]*)?)?")
_MESSAGE: Final = re.compile(r"""\b(?:echo|printf)(?: +-\w+)* +(?:'[^']*'|"(?:[^"`$]|\$(?!\())*")(?![ \t]*\|(?!\|))""")
_GIT_CALL: Final = re.compile(
    r"""(?<![\w.-])git["',]*(?:[ \t]+(?:-[cC][ \t]+(?:"[^"]*"|'[^']*'|[^\s"'])+|-\S+))*"""
    r"""[ \t]+["']?(?P<command>\$|[\w-]+)(?=(?P<arguments>[^\n;&|<>)`]*))"""
)
_GIT_WRITES: Final = frozenset(
    {"add", "am", "apply", "bisect", "checkout", "cherry-pick", "clean", "commit", "filter-branch", "filter-repo"}
    | {"init", "merge", "mv", "pull", "push", "rebase", "reset", "restore", "revert", "rm", "sparse-checkout"}
    | {"subtree", "switch", "update-index", "update-ref", "$"}
)
"""The commands that always change a repository. `$` starts a variable, which may be any of them."""
_GIT_READS: Final = {
    "branch": r"( -[arv]+)*$|.* (-l|--list|--show-current|--(no-)?(contains|merged)|--points-at|--format|--sort)\b",
    "config": r"( --(global|local))?( [\w.-]+$| (--)?(get|list)\b| -l$)",
    "fetch": r"(?!.*(--depth|--shallow|--prune-tags|\w:\w))",
    "notes": r"$| (list|show)\b",
    "remote": r"$| (-v|show|get-url)\b",
    "stash": r" (list|show)\b",
    "submodule": r"$| (status|summary)\b",
    "tag": r"$|.* (-l|--list|--(no-)?(contains|merged)|--points-at|--format|--sort)\b",
    "worktree": r" list\b",
}
"""The commands that change a repository unless their arguments match."""
_CLOSERS: Final = {"'": "'", '"': '"', "#": "\n", "(": ")"}


def _contexts(script: str) -> list[str]:
    """Return the context of each position and of the end: `(` for code, a quote, `#`, `<<` or `<<'`."""
    contexts: list[str] = []
    stack = ["("]
    documents: list[re.Match[str]] = []
    # `contexts` is also the cursor, so appending to it skips an escaped character or a whole here-document.
    while (index := len(contexts)) < len(script):
        char, context = script[index], stack[-1]
        previous = script[index - 1] if index else "\n"
        contexts.append(context)
        if char == "\\" and context in '("':
            contexts.append("\\")
        elif char == _CLOSERS[context] and len(stack) > 1:
            stack.pop()
        elif context == '"' and previous + char == "$(":
            stack.append("(")
        elif context == "(":
            if char in "'\"(" or (char == "#" and previous.isspace()):
                stack.append(char)
            elif previous != "<" and (document := _HERE_DOCUMENT.match(script, index)):
                documents.append(document)
        # The body of a here-document starts on the line after its `<<`, and one line may open several.
        while char == "\n" and documents:
            quote, word = documents.pop(0).groups()
            end = re.compile(rf"^\s*{word}$", re.MULTILINE).search(script, len(contexts))
            contexts += ["<<'" if quote else "<<"] * ((end.end() if end else len(script) + 1) - len(contexts))
    return [*contexts, stack[-1]][: len(script) + 1]


def expansion_problem(before: str) -> str | None:
    """Return why the shell would not expand a variable that follows the text `before`, if it would not."""
    descriptions = {"'": "between single quotes", "<<'": "in a quoted here-document", "\\": "after a backslash"}
    context = "after `$`" if before.endswith("$") else descriptions.get(_contexts(before)[-1])
    return context and f"the shell does not expand variables {context}"


def is_command_position(before: str) -> bool:
    return _contexts(before)[-1] == "(" and _COMMAND_START.search(before) is not None


def is_shell_syntax(value: str, before: str) -> bool:
    """Return whether pasting `value` after the text `before` differs from expanding a variable there."""
    if _contexts(before)[-1] != "(":
        return re.search(r'["$`\\]', value) is not None
    if is_command_position(before) and re.match(r"\s*(?:\w+=|time\b)", value):
        return True
    if " " in value and re.search(r"(?:(?<![\w-])\w+=|[<>]\s*)\S*\Z", before):  # variables are not split there
        return True
    return re.fullmatch(r"[\w@%+=:,./ *?^\[\]-]*", value) is None


def _code(script: str) -> str:
    return "".join(char if context == "(" else " " for char, context in zip(script, _contexts(script), strict=False))


def leaves_background_process(script: str) -> bool:
    code = re.sub(r"\(\(.*?\)\)", "", _code(script))
    return _BACKGROUND.search(re.split(r"(?m)\bwait[ \t]*(?:;|$)", code)[-1]) is not None


def may_write_files(script: str) -> bool:
    commands = re.split(r"[\n;&|()]", re.sub(r"\d?>&\d|#", "", _code(script)))
    return "`" in script or "$(" in script or not all(map(_HARMLESS.fullmatch, commands))


def git_calls(script: str) -> list[tuple[str, str]]:
    """Return the git commands of a script with their arguments. Quoted text counts, since `sh -c` may run it."""
    code = "".join(
        char for char, context in zip(script, _contexts(script), strict=False) if context != "#" or char == "\n"
    )
    code = _MESSAGE.sub("", code.replace("\\\n", " "))
    return [(call["command"], " ".join(["", *call["arguments"].split()])) for call in _GIT_CALL.finditer(code)]


def changes_repository(command: str, arguments: str) -> bool:
    """Return whether a git command changes the working tree, the history or the settings, or publishes them."""
    return command in _GIT_WRITES or (command in _GIT_READS and re.match(_GIT_READS[command], arguments) is None)
