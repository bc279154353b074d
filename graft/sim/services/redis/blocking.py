"""The conversion of blocking commands into attempts that return at once, so that the proxy can wait in virtual time."""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from graft.sim.services.redis.resp import Command

_TIMEOUT_POSITIONS: Final = {
    **dict.fromkeys(("BLPOP", "BRPOP", "BRPOPLPUSH", "BLMOVE", "BZPOPMIN", "BZPOPMAX"), -1),
    **dict.fromkeys(("BLMPOP", "BZMPOP"), 1),
}
_STREAM_OPTIONS: Final = {b"GROUP": 3, b"NOACK": 1}  # in words; the others have two
_NUMBER: Final = re.compile(rb"(\d+\.?\d*|\.\d+)(e[-+]?\d+)?", re.IGNORECASE)


class Polling(NamedTuple):
    """A command to repeat until its reply is not null, for a virtual duration."""

    attempt: Command
    timeout_seconds: float = 0


def as_polling(name: str, command: Command, query: Callable[[Command], Any]) -> Polling | None:
    """Convert a command, or return None if it is unknown. `query` runs a command on the client's connection.

    A malformed command is left as it is, so that the server rejects it.
    """
    words = list(command)
    if name in ("XREAD", "XREADGROUP"):
        return _stream_polling(words, query)
    if name in ("WAIT", "WAITAOF"):  # There are no replicas to wait for.
        return Polling([*words[:-1], b"1"])
    if (position := _TIMEOUT_POSITIONS.get(name)) is None:
        return None
    if len(words) < 2 or not _NUMBER.fullmatch(words[position]):
        return Polling(command)
    words[position] = b"0.002"
    return Polling(words, float(command[position]) or math.inf)


def _stream_polling(words: list[bytes], query: Callable[[Command], Any]) -> Polling:
    timeout_seconds = 0.0
    index = 1
    while index + 1 < len(words) and (option := words[index].upper()) != b"STREAMS":
        if option == b"BLOCK" and words[index + 1].isdigit():
            timeout_seconds = int(words[index + 1]) / 1000 or math.inf
            del words[index : index + 2]
        else:
            index += _STREAM_OPTIONS.get(option, 2)
    streams = (len(words) - index - 1) // 2
    for position in range(len(words) - streams, len(words)):
        if words[position] == b"$" and words[0].upper() == b"XREAD":  # It means the last id at the start of the wait.
            newest = query([b"XREVRANGE", words[position - streams], b"+", b"-", b"COUNT", b"1"])
            words[position] = newest[0][0] if newest and isinstance(newest, list) else b"0-0"
    return Polling(words, timeout_seconds)
