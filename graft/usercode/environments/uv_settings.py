"""The project's uv settings, such as its package index, which apply to a script header as they do in `uv run`.

uv cannot find them itself, because Graft builds environments in its cache. Without them, the name of a private package
would be looked up in the public index.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from graft.errors import UsageError
from graft.platform.files import read_file

SETTINGS_FILE, PROJECT_FILE = "uv.toml", "pyproject.toml"
_IGNORED: Final = frozenset({  # they describe the project's own packages, or the machine
    *("sources", "workspace", "package", "managed", "conflicts", "environments", "required-environments"),
    *("dev-dependencies", "default-groups", "dependency-groups", "build-backend", "cache-keys"),
    *("constraint-dependencies", "override-dependencies", "exclude-dependencies", "build-constraint-dependencies"),
    *("cache-dir", "required-version", "pip"),
})  # fmt: skip


def configures_scripts(file: Path) -> bool:
    """Return whether the search for settings ends at `file`. An invalid file is reported when it is needed."""
    try:
        return file.name == SETTINGS_FILE or bool(read_settings(file))
    except UsageError:
        return b"tool.uv" in _content(file)


def redact_credentials(file: Path) -> bytes | None:
    """Return the contents without the credentials in URLs, or None if there are none."""
    content, count = re.subn(rb"(https?://)[^/\s\"']+@", rb"\1", _content(file))
    return content if count else None


def _content(file: Path) -> bytes:
    with suppress(OSError, ValueError):
        return read_file(file)
    return b""


def is_discovery_disabled() -> bool:
    is_off = os.environ.get("UV_NO_CONFIG", "").lower() in ("1", "true", "yes", "on")
    return is_off or bool(os.environ.get("UV_CONFIG_FILE"))


def read_settings(file: Path) -> dict[str, Any]:
    """Return the settings in a `uv.toml` or `pyproject.toml` that apply to scripts. Raises UsageError."""
    import tomllib

    try:
        table = tomllib.loads(read_file(file).decode("utf-8-sig"))
        for key in ("tool", "uv") if file.name == PROJECT_FILE else ():
            table = msgspec.convert(table.get(key, {}), dict[str, Any])
        msgspec.convert(table.get("index", []), list[dict[str, Any]])
    except (OSError, ValueError, RecursionError) as error:
        raise UsageError(f"{file} has invalid or unreadable uv settings: {error}") from None
    return {key: value for key, value in table.items() if key not in _IGNORED}


def merge_settings(header: dict[str, Any], project: dict[str, Any]) -> dict[str, Any]:
    """Combine settings as uv does: the header's values win, and its list items come first."""
    merged = project | header
    for key in header.keys() & project.keys():
        own, inherited = header[key], project[key]
        if isinstance(own, dict) and isinstance(inherited, dict):
            merged[key] = inherited | own
        elif isinstance(own, list) and isinstance(inherited, list):
            merged[key] = own + [item for item in inherited if not (key == "index" and _is_replaced(item, own))]
    return merged


def _is_replaced(index: dict[str, Any], others: list[Any]) -> bool:
    """Return whether another index has the same name, or is the default too. uv rejects either within one file."""
    keys = [key for key in ("name", "default") if index.get(key)]
    return any(other.get(key) == index[key] for other in others if isinstance(other, dict) for key in keys)
