"""A non-recursive depth check for JSON.

A decoder's depth limit varies with the Python version and the call stack. Every member must be able to read what any
member accepts, so depth is checked before decoding.
"""

from __future__ import annotations

MAX_JSON_DEPTH = 500
"""The nesting limit for results and params: half of the default recursion limit."""

_OTHER_BYTES = bytes(set(range(256)) - set(b'"[]{}'))


def nests_deeper(data: bytes, levels: int) -> bool:
    """Return whether a JSON document is nested more than `levels` deep."""
    if data.count(b"[") + data.count(b"{") <= levels:
        return False
    unescaped = data.replace(b"\\\\", b"").replace(b'\\"', b"")
    marks = unescaped.translate(None, _OTHER_BYTES).replace(b'""', b"")
    depth = 0
    for bracket in b"".join(marks.split(b'"')[::2]):  # those outside strings
        depth += 1 if bracket in b"[{" else -1
        if depth > levels:
            return True
    return False
