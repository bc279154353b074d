"""Environment variables from `.env` files."""

from __future__ import annotations

import io
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from graft.errors import UsageError
from graft.sdk.files import read_text

_NAME: Final = re.compile(r"[\w.-]+", re.ASCII)
_HINT: Final = "write NAME=value, and close every quote"


def read_env_files(paths: Sequence[str]) -> dict[str, str]:
    """Return the variables that the files add to this process's. Later files win. Raises UsageError.

    `dotenv_values` is not used, because it skips malformed lines and expands `${NAME}` within single quotes.
    """
    from dotenv.parser import parse_stream
    from dotenv.variables import parse_variables

    values: dict[str, str] = {}
    for path in paths:
        for name, value, (text, line), is_malformed in parse_stream(_open(path)):
            if is_malformed or "\0" in text or not (name is None or _NAME.fullmatch(name)):
                line += text.removesuffix(text.lstrip()).count("\n")
                raise UsageError(f"{path}:{line}: invalid assignment", hint=_HINT)  # the text may be secret
            if name is None or value is None or name in os.environ:
                continue
            value = os.fsdecode(value.encode())  # steps get the file's bytes, whatever the locale
            if not text.partition("=")[2].lstrip().startswith("'"):
                value = "".join(atom.resolve({**values, **os.environ}) for atom in parse_variables(value))
            values[name] = value
    return values


def _open(path: str) -> io.StringIO:
    return io.StringIO(read_text(Path(path)).removeprefix("\ufeff"), newline=None)
