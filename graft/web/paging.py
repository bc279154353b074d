"""Opaque cursors. A cursor holds a sort key, so that insertions and deletions never shift later pages."""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

import msgspec

from graft.errors import UsageError

T = TypeVar("T")


def encode_cursor(key: Any) -> str | None:
    return None if key is None else urlsafe_b64encode(msgspec.json.encode(key)).decode().rstrip("=")


def decode_cursor(cursor: str, key_type: Any) -> Any:
    """Return the key in a cursor, or None if the cursor is empty. Raises UsageError."""
    try:
        return msgspec.json.decode(urlsafe_b64decode(cursor + "=="), type=key_type) if cursor else None
    except ValueError:
        raise UsageError("the cursor is invalid", hint="pass the `next_cursor` of the previous page") from None


def paginate(
    items: Iterable[T], key: Callable[[T], tuple[str, ...]], limit: int, cursor: str
) -> tuple[list[T], str | None]:
    """Return a page of `items`, ordered by a unique `key`, and the cursor of the next page."""
    after = decode_cursor(cursor, tuple[str, ...]) or ()
    remaining = sorted((item for item in items if key(item) > after), key=key)
    return remaining[:limit], encode_cursor(key(remaining[limit - 1]) if len(remaining) > limit else None)
