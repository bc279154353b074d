"""Logging to standard error, one line per record, as text or JSON.

Tracebacks appear as indented lines or as a JSON field.
"""

from __future__ import annotations

import json
import logging
import sys
import time
from typing import Final

from graft.config import Settings
from graft.observability.correlation import request_id
from graft.utilities.safe_text import one_line, plain_text

RUN_LOGGER: Final = "graft.runs"
RUN_FIELDS: Final = ("namespace", "flow", "run_id", "step", "trace_id", "status", "error_type")  # passed as `extra`
LIBRARY_LEVELS: Final = {
    "grpclib": logging.ERROR,
    "h2": logging.WARNING,
    "hpack": logging.WARNING,
    "httpx2": logging.WARNING,  # It logs whole URLs, with their credentials.
    "httpcore2": logging.WARNING,  # It logs response headers, which may repeat a URL.
    "asyncio": logging.ERROR,
}


def set_up_logging(settings: Settings) -> None:
    """Configure logging from `settings.observability`. Safe to call again after a reload."""
    options, member = settings.observability, settings.node_id
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(_JsonFormatter(member) if options.log_format == "json" else _TextFormatter(member))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(options.log_level.upper())
    logging.getLogger(RUN_LOGGER).disabled = options.log_format != "json"
    for name, level in LIBRARY_LEVELS.items():
        logging.getLogger(name).setLevel(level)


class _TextFormatter(logging.Formatter):
    """A formatter for lines such as `2026-12-01 14:03:07+0100 warning graft-0: message`, in local time."""

    def __init__(self, member: str) -> None:
        super().__init__()
        self._member = member

    def format(self, record: logging.LogRecord) -> str:
        timestamp = time.strftime("%Y-%m-%d %H:%M:%S%z", time.localtime(record.created))
        line = f"{timestamp} {record.levelname.lower()} {self._member}: {one_line(record.getMessage())}"
        return "\n".join([line, *(f"  {row}" for row in plain_text(_traceback(self, record)).splitlines())])


class _JsonFormatter(logging.Formatter):
    def __init__(self, member: str) -> None:
        super().__init__()
        self._member = member

    def format(self, record: logging.LogRecord) -> str:
        timestamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created)) + f".{int(record.msecs):03}Z"
        fields = {
            "at": timestamp,
            "level": record.levelname.lower(),
            "member": self._member,
            "logger": record.name,
            "text": record.getMessage(),
        }
        if request := getattr(record, "request_id", request_id.get()):
            fields["request_id"] = str(request)
        fields |= {name: str(value) for name in RUN_FIELDS if (value := getattr(record, name, ""))}
        if traceback := _traceback(self, record):
            fields["traceback"] = traceback
        return json.dumps(fields)


def _traceback(formatter: logging.Formatter, record: logging.LogRecord) -> str:
    return formatter.formatException(record.exc_info) if record.exc_info and record.exc_info[0] else ""
