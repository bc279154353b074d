"""Subclasses of `str`, `list` and `dict` that have no codec, and can be stored only as the built-in type."""

from __future__ import annotations

from typing import Any, Final

from graft.values.registry import builtin_codecs, registered

_BUILT_IN: Final = (str, list, dict)


def is_subclass_without_codec(value: Any) -> bool:
    """Return whether `value` is an instance of such a class. An enum, for example, has a codec."""
    cls = type(value)
    return issubclass(cls, _BUILT_IN) and cls not in _BUILT_IN and cls not in registered and builtin_codecs(cls) is None


def as_built_in(value: str | list[Any] | dict[Any, Any]) -> Any:
    """Return the content that `json.dumps` would write, as the built-in type."""
    if isinstance(value, str):
        return str.__str__(value)  # `str()` would call an override, which may return the instance itself.
    return list(value) if isinstance(value, list) else dict(value.items())
