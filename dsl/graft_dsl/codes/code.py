"""The record type of the code catalog."""

from __future__ import annotations

from textwrap import dedent, fill
from typing import Any

from attrs import field, frozen


@frozen
class Code:
    """A diagnostic code, with optional failing (`bad`) and corrected (`good`) examples and the `files` they need."""

    code: str
    title: str
    text: str
    bad: str | None = None
    good: str | None = None
    files: dict[str, str] = field(factory=dict, hash=False)
    encoding: str = "utf-8"
    language: str = "toml"


def code(
    code: str,
    title: str,
    text: str,
    bad: str | None = None,
    good: str | None = None,
    fix: tuple[str, str] | None = None,
    **fields: Any,
) -> Code:
    """Create a `Code`, wrapping its explanation and dedenting its examples.

    `fix` derives `good` from `bad` by replacing one string with another.
    """
    if bad and fix:
        good = bad.replace(*fix)
    return Code(
        code,
        title,
        fill(" ".join(text.split()), 110, break_on_hyphens=False) + "\n",
        _trimmed(bad),
        _trimmed(good),
        **fields,
    )


def _trimmed(text: str | None) -> str | None:
    return None if text is None else dedent(text).strip("\n") + "\n"
