"""The `traceparent` header of W3C Trace Context, which identifies the span of a caller."""

import re
from typing import Final, NamedTuple

_HEADER: Final = re.compile(r"([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?")
_SAMPLED: Final = 1


class Traceparent(NamedTuple):
    """The fields of a valid header."""

    trace: int
    span: int
    flags: int

    def header(self) -> str:
        """Return the header in the format of version 0."""
        return f"00-{self.trace:032x}-{self.span:016x}-{self.flags:02x}"


def parse_traceparent(header: str) -> Traceparent | None:
    """Return the fields of a header, or None if it is malformed, in which case the specification ignores it."""
    match = _HEADER.fullmatch(header)
    if match is None:
        return None
    version, trace, span, flags = (int(digits, 16) for digits in match.groups()[:4])
    if version == 0xFF or not trace or not span:
        return None
    if version > 0:
        # A later version may add fields and flags, which must not be passed on.
        return Traceparent(trace, span, flags & _SAMPLED)
    return None if match[5] else Traceparent(trace, span, flags)
