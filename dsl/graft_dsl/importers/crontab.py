"""The crontab importer, which creates one flow per job.

It follows crontab(5) of cronie and Vixie cron: variables apply to the lines below them, `%` starts the standard input,
and `CRON_TZ` sets the time zone. Cron runs commands in the home directory and without `-e` or `-u`, so each flow sets
the directory and shell explicitly.
"""

from __future__ import annotations

import re
import shlex
from pathlib import PurePosixPath
from typing import Any, Final

from graft.calendars import SHORTHANDS, check_cron
from graft_dsl.grammar.names import flow_name, unique_name
from graft_dsl.importers.draft import Draft
from graft_dsl.importers.github_scripts import leaves_background_process
from graft_dsl.importers.validation import compile_errors

_VARIABLE = re.compile(r"\s*([A-Za-z_]\w*)\s*=\s*(.*?)\s*")
_FIELDS: Final = 5
_PERCENT = re.compile(r"(?<!\\)%")
_TIME_FIELD: Final = re.compile(
    r"(?:[\d*?]|sun|mon|tue|wed|thu|fri|sat)(?:[-\d*/,#L]|sun|mon|tue|wed|thu|fri|sat)*", re.I
)
_OPTIONS: Final = re.compile(r"\A(?:-[nq](?:\s+|\Z))+")
"""Options before the command that affect only cron's mail and log."""
_NOT_DOC: Final = re.compile(r"m\s+h\s+dom\s+mon\s+dow\b.*|([-*/,\d]+\s+){5}.*|@\w+\s.*")
"""Comments that do not describe the next job: column headers and disabled jobs."""
_CRON_VARIABLES: Final = frozenset({"MAILTO", "MAILFROM", "CRON_TZ", "RANDOM_DELAY", "SHELL"})
"""Variables that configure cron itself."""
_DETACHED: Final = re.compile(r"""\b(?:setsid|disown)\b|--daemon|\s&\s*[)'"]""")
_GO_HOME: Final = 'cd "$HOME" || exit; '
"""Not expressed as `cwd`, because only the worker knows its home directory."""


def import_crontab(text: str, *, zone: str, has_user: bool = False) -> tuple[dict[str, Draft], list[str]]:
    """Return the flows by name, and an error for each skipped line.

    `zone` is the machine's time zone. `has_user` selects the `/etc/crontab` format, which has a user column.
    """
    flows: dict[str, Draft] = {}
    skipped: list[str] = []
    variables: dict[str, str] = {}
    doc = ""
    for number, line in enumerate(_lines(text), 1):
        variable = _VARIABLE.fullmatch(line)
        if not line.strip():
            doc = ""
        elif line.lstrip().startswith("#"):
            comment = line.strip("# \t")
            doc = "" if _NOT_DOC.fullmatch(comment) else comment
        elif variable is not None:
            variables[variable[1]] = _unquoted(variable[2])
        else:
            entry = _split(line, has_user)
            if isinstance(entry, str):
                skipped.append(f"line {number}: {entry}")
            else:
                name = unique_name(_name_of(entry[2]), flows)
                draft = _flow(name, entry, variables, zone, doc)
                if errors := compile_errors(draft):
                    skipped.append(f"line {number}: {errors[0][1]}")
                else:
                    flows[name] = draft
            doc = ""
    return flows, skipped


def _lines(text: str) -> list[str]:
    """Split at LF, CRLF and CR. A CR before a character that starts no line is an argument, as in `tr -d '^M'`."""
    return re.split(r"""\r*\n|\r(?!['"/$])""", text)


def _unquoted(value: str) -> str:
    return value[1:-1] if len(value) > 1 and value[0] == value[-1] and value[0] in "'\"" else value


def _split(line: str, has_user: bool) -> tuple[str, str, str] | str:
    """Split a line into schedule, user and command, or return an error message."""
    first = line.split(None, 1)[0]
    count = 1 if first.startswith("@") else _FIELDS
    parts = line.split(None, count + has_user)
    if len(parts) <= count + has_user:
        return "missing command"
    when = " ".join(parts[:count])
    if first == "@reboot":
        return "`@reboot` is not supported; use a systemd service"
    if first.startswith("@") and first not in SHORTHANDS:
        return f"invalid schedule `{first}`"
    try:
        check_cron(when)
    except ValueError as error:
        return f"invalid schedule `{when}`: {error}"
    if _TIME_FIELD.fullmatch(extra := parts[count].split()[0]):
        return f"`{when} {extra}` has more than five time fields: remove the seconds or the year"
    command = _OPTIONS.sub("", parts[-1])
    if not command or command.startswith("-"):
        return f"unknown cron option `{command.split()[0]}`" if command else "missing command"
    return SHORTHANDS.get(when, when), parts[count] if has_user else "", command


def _name_of(command: str) -> str:
    """Derive a flow name, e.g. `backup` from `cd /srv && /usr/local/bin/backup.sh --all`."""
    try:
        words = shlex.split(re.split(r"&&|;", command)[-1])
    except ValueError:
        words = command.split()
    programs = [word for word in words if not re.match(r"[-\w]+=|-", word)]
    return flow_name(PurePosixPath(programs[0] if programs else "job").stem)


def _flow(name: str, entry: tuple[str, str, str], variables: dict[str, str], zone: str, doc: str) -> Draft:
    when, user, command_line = entry
    command, *stdin = _PERCENT.split(command_line)
    # A step's processes end with its shell. In a POSIX shell, `job &> log` also starts a background job.
    wait = "trap wait EXIT; " if leaves_background_process(command.replace("&>", "& >")) else ""
    node: dict[str, Any] = {
        "run": _GO_HOME + wait + command.replace("\\%", "%").strip(),
        "shell": [variables.get("SHELL") or "/bin/sh", "-c"],
    }
    if stdin:
        node["stdin"] = "\n".join(stdin).replace("\\%", "%").replace("${", "$${").removesuffix("\n") + "\n"
    env = {key: value.replace("${", "$${") for key, value in variables.items() if key not in _CRON_VARIABLES}
    if env:
        node["env"] = env
    document: dict[str, Any] = {"name": name} | ({"doc": doc} if doc else {})
    document["schedules"] = [{"cron": when, "tz": variables.get("CRON_TZ") or zone}]
    draft = Draft(document | {"nodes": {"job": node}})
    if re.fullmatch(r"[0-9]{1,4}", delay := variables.get("RANDOM_DELAY") or "0") is None:
        draft.add_note((), f"`RANDOM_DELAY={delay}` is not a number of minutes: set `jitter` in the schedule")
    elif int(delay):
        document["schedules"][0]["jitter"] = f"{int(delay)}m"
    if invisible := re.search("[\0\xa0\u200b]", command):
        draft.add_note(("nodes", "job"), f"the command has the invisible character U+{ord(invisible[0]):04X}")
    if _DETACHED.search(command):
        draft.add_note(("nodes", "job"), "a detached process is stopped when the step ends: run it in the foreground")
    if not user and command.split()[:1] == ["root"]:
        draft.add_note(("nodes", "job"), "the command starts with `root`: if that is a user, import with --system")
    if user:
        text = f"cron ran this as {user}, in that user's home directory; a step runs as the user who starts Graft"
        draft.add_note(("nodes", "job"), text)
    if mail := variables.get("MAILTO", ""):
        draft.add_note((), f"cron mailed the output to {mail}; use a hook instead: docs/run/schedules.md")
    return draft
