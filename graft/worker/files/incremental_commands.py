"""Recognize commands that leave an output file alone when it is up to date."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

from graft.plan.actions import Action, RunAction
from graft.worker.cache.shell_words import simple_commands

_PREFIX: Final = r"(?:(?:if|!|time|exec|env|\w+=\S*) )*(?:\S*/)?"
_INCREMENTAL: Final = re.compile(
    _PREFIX + r"(?:g?make|ninja|cmake|meson|scons|bazel|gradlew?|mvnw?|latexmk|sphinx-build|snakemake|rsync"
    r"|(?:cargo|go|dotnet) build|wget(?: .*)? -(?:nc|\w*[Nc])|curl(?: .*)? -z|(?:cp|unzip) -\w*[un]\w*)(?: |$)"
)
_FILE_TEST: Final = re.compile(_PREFIX + r"(?:test|\[\[?) (?:.* )?-(?:[efsx]|[no]t) ")
_SETUP: Final = ("set", "mkdir")


def is_incremental(action: Action, inputs: Mapping[str, Any]) -> bool:
    """Return whether a command runs a build tool, or starts by testing for its `output_path`."""
    argv, env = inputs.get("argv"), inputs.get("env")
    script = action.command if isinstance(action, RunAction) else ""
    if isinstance(argv, list):
        script = shlex.join(map(str, argv))
    lines = _lines(script)
    if not (lines and _FILE_TEST.match(lines[0])):
        return any(map(_INCREMENTAL.match, lines))
    variables = {name: str(value) for name, value in env.items()} if isinstance(env, dict) else {}
    tested = {os.path.basename(word) for word in _commands(script, variables)[0]}
    return os.path.basename(str(inputs["output_path"])) in tested or any(map(_INCREMENTAL.match, lines))


@lru_cache(maxsize=256)
def _lines(script: str) -> list[str]:
    return [" ".join(words) for words in _commands(script, {})]


def _commands(script: str, variables: Mapping[str, str]) -> list[list[str]]:
    commands = simple_commands(script, variables.get)
    return [command.words for command in commands if command.words and command.words[0] not in _SETUP]
