"""Construction of other packages' records from settings, by matching field names.

Unit suffixes are ignored, so `idle_timeout_seconds` receives `transport.idle_timeout`. A limit thus has the same name
everywhere, and a new one needs no plumbing.
"""

from __future__ import annotations

import re
from typing import Any

import attrs

UNIT = re.compile(r"_(seconds|ms|bytes|size)$")


def strip_unit(name: str) -> str:
    """Strip the unit suffix from `name`."""
    return UNIT.sub("", name)


def fill[R](record: type[R], *sections: Any, **more: Any) -> R:
    """Build a `record` from the matching settings in `sections`. Keyword arguments take precedence."""
    settings = {
        strip_unit(field.name): getattr(section, field.name)
        for section in sections
        for field in attrs.fields(type(section))
    }
    values = {
        field.name: _convert_unit(field.name, settings[strip_unit(field.name)])
        for field in attrs.fields(record)  # type: ignore[arg-type]
        if strip_unit(field.name) in settings and field.name not in more
    }
    return record(**values, **more)


def _convert_unit(name: str, value: Any) -> Any:
    return round(value * 1000) if name.endswith("_ms") else value
