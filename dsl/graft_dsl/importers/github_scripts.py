"""Detection of scripts that would behave differently after import.

GitHub pastes the value of `${{ … }}` into the script before the shell parses it. An imported step reads a variable
instead, which is equivalent only if the shell expands it there and the value holds no shell syntax.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from graft_dsl.grammar.interpreters import script_contexts

_COMMAND_START: Final = re.compile(r"(?:\A|(?<!\\)\n|[;&|(`]|\b(?:if|then|else|do))[ \t]*\Z")
_BACKGROUND: Final = re.compile(r"(?<![&<>|;])&(?![&>])|\bsetsid\b|--daemon")
_HARMLESS: Final = re.compile(r"\s*(?:(?:echo|printf|true|false|exit|test|sleep|\[)(?:\s[^>]*)?)?")
_MESSAGE: Final = re.compile(r"""\b(?:echo|printf)(?: +-\w+)* +(?:'[^']*'|"(?:[^"`$]|\$(?!\())*")(?![ \t]*\|(?!\|))""")
_GIT_CALL: Final = re.compile(
    r"""(?<![\w.-])git["',]*(?:[ \t]+(?:-[cC][ \t]+(?:"[^"]*"|'[^']*'|[^\s"'])+|-\S+))*"""
    r"""[ \t]+["']?(?P<command>\$|[\w-]+)(?=(?P<arguments>[^\n;&|<>)`]*))"""
)
_DIRECTORY_CHANGE: Final = re.compile(r"(?<![\w./-])(?:cd|pushd|popd)\b[ \t]*(?P<path>[^\s;&|)]*)")
_GIT_WRITES: Final = frozenset(
    {"add", "am", "apply", "bisect", "checkout", "cherry-pick", "clean", "commit", "filter-branch", "filter-repo"}
    | {"init", "merge", "mv", "pull", "push", "rebase", "reset", "restore", "revert", "rm", "sparse-checkout"}
    | {"subtree", "switch", "update-index", "update-ref", "$"}
)
"""The commands that always change a repository. `$` starts a variable, which may be any of them."""
_GIT_READS: Final = {
    "branch": r"( -[arv]+)*$|.* (-l|--list|--show-current|--(no-)?(contains|merged)|--points-at|--format|--sort)\b",
    "config": r"( --(global|local))?( [\w.-]+$| (--)?(get|list)\b| -l$| --add safe\.directory )",
    "fetch": r"(?!.*(--depth|--shallow|--prune-tags|\w:\w))",
    "notes": r"$| (list|show)\b",
    "remote": r"$| (-v|show|get-url)\b",
    "stash": r" (list|show)\b",
    "submodule": r"$| (status|summary)\b",
    "tag": r"$|.* (-l|--list|--(no-)?(contains|merged)|--points-at|--format|--sort)\b",
    "worktree": r" list\b",
}
"""The commands that change a repository unless their arguments match."""


class GitCall(NamedTuple):
    command: str
    arguments: str  # each after one space
    directory: str  # empty if it may be the one in which the script starts


def expansion_problem(before: str) -> str | None:
    """Return why the shell would not expand a variable that follows the text `before`, if it would not."""
    descriptions = {"'": "between single quotes", "<<'": "in a quoted here-document", "\\": "after a backslash"}
    context = "after `$`" if before.endswith("$") else descriptions.get(script_contexts(before)[-1])
    return context and f"the shell does not expand variables {context}"


def is_command_position(before: str) -> bool:
    return script_contexts(before)[-1] == "(" and _COMMAND_START.search(before) is not None


def is_shell_syntax(value: str, before: str) -> bool:
    """Return whether pasting `value` after the text `before` differs from expanding a variable there."""
    if script_contexts(before)[-1] != "(":
        return re.search(r'["$`\\]', value) is not None
    if is_command_position(before) and re.match(r"\s*(?:\w+=|time\b)", value):
        return True
    if " " in value and re.search(r"(?:(?<![\w-])\w+=|[<>]\s*)\S*\Z", before):  # variables are not split there
        return True
    return re.fullmatch(r"[\w@%+=:,./ *?^\[\]-]*", value) is None


def _code(script: str) -> str:
    return "".join(
        char if context == "(" else " " for char, context in zip(script, script_contexts(script), strict=False)
    )


def leaves_background_process(script: str) -> bool:
    code = re.sub(r"\(\(.*?\)\)", "", _code(script))
    return _BACKGROUND.search(re.split(r"(?m)\bwait[ \t]*(?:;|$)", code)[-1]) is not None


def may_write_files(script: str) -> bool:
    commands = re.split(r"[\n;&|()]", re.sub(r"\d?>&\d|#", "", _code(script)))
    return "`" in script or "$(" in script or not all(map(_HARMLESS.fullmatch, commands))


def git_calls(script: str) -> list[GitCall]:
    """Return the git commands of a script. Quoted text counts, since `sh -c` may run it."""
    code = "".join(
        char for char, context in zip(script, script_contexts(script), strict=False) if context != "#" or char == "\n"
    )
    code = _MESSAGE.sub("", code.replace("\\\n", " "))
    return [
        GitCall(call["command"], " ".join(["", *call["arguments"].split()]), _directory_of(call))
        for call in _GIT_CALL.finditer(code)
    ]


def _directory_of(call: re.Match[str]) -> str:
    """Return the directory that `-C` or the last `cd` certainly selects for a git command, or ""."""
    if option := re.search(r"\s-C\s+(\S+)", call[0]):
        return _plain_path(option[1])
    before = call.string[: call.start()]
    changes = list(_DIRECTORY_CHANGE.finditer(before))
    if not changes:
        return ""
    change = changes[-1]
    between = before[change.end() :]
    # A `cd` ends with its subshell. And `-e` does not stop a script whose `cd` is skipped or fails in a list with `&&`.
    is_statement = re.search(r"(?:\A|[;\n])[ \t]*\Z", before[: change.start()]) and re.match(r"[ \t]*[;\n]", between)
    is_chained = re.search(r"[;\n]|\|\|", between) is None
    return _plain_path(change["path"]) if ")" not in between and (is_statement or is_chained) else ""


def _plain_path(word: str) -> str:
    return re.sub(r"""["']""", "", word).removeprefix("./").rstrip("/")


def clone_directories(calls: list[GitCall]) -> set[str]:
    """Return the directories that `git clone` creates: its last argument, or the name in that if it is the URL."""
    targets = (_plain_path(call.arguments.rpartition(" ")[2]) for call in calls if call.command == "clone")
    names = {target.rpartition("/")[2].removesuffix(".git") if ":" in target else target for target in targets}
    return names - {"", "."}


def changes_repository(command: str, arguments: str) -> bool:
    """Return whether a git command changes the working tree, the history or the settings, or publishes them."""
    return command in _GIT_WRITES or (command in _GIT_READS and re.match(_GIT_READS[command], arguments) is None)
