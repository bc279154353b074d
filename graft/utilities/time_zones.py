"""Time zones, by the newer of two databases: the system's, and that of the `tzdata` package.

`zoneinfo` always prefers the system's, which may be years old in an image. Its search path is global and belongs to
the program that calls Graft, so it is left alone.
"""

from __future__ import annotations

import re
import zoneinfo
from contextlib import suppress
from functools import lru_cache
from importlib.resources import files
from pathlib import Path

import tzdata  # type: ignore[import-untyped]


@lru_cache(maxsize=1024)
def load_zone(name: str) -> zoneinfo.ZoneInfo:
    """Return a time zone. Raises the same errors as `ZoneInfo`."""
    zone = zoneinfo.ZoneInfo(name)  # This also rejects names that lead out of the database.
    packaged = files("tzdata.zoneinfo") / name
    if _system_version() > tzdata.IANA_VERSION or not packaged.is_file():
        return zone
    with packaged.open("rb") as file:
        return zoneinfo.ZoneInfo.from_file(file, key=name)


def _system_version() -> str:
    """Return the version of the system's database, such as `2025b`, or an empty string if it states none."""
    for directory in zoneinfo.TZPATH:
        for name in ("tzdata.zi", "+VERSION"):  # Linux and macOS
            with suppress(OSError), Path(directory, name).open("rb") as file:
                version = re.search(rb"\d{4}[a-z]+", file.readline())
                return version[0].decode() if version else ""
    return ""
