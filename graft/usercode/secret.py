"""The wrapper in which Python steps receive secrets."""

from __future__ import annotations

from typing import Any, Final, NoReturn

from graft.stored_names import keep_released_names

MASK: Final = "***"


class Secret:
    """A secret string that cannot be printed or serialized by accident.

    Steps receive a `Secret` for each argument that uses a declared secret. Call `reveal()` to get its value. `str`,
    `repr` and `format` return `***`, while JSON encoding, pickling and copying fail. Secrets compare by value.

    Args:
        text: The secret value.
    """

    __slots__ = ("_text",)

    def __init__(self, text: str) -> None:
        self._text = text

    def reveal(self) -> str:
        """Return the secret value."""
        return self._text

    def __bool__(self) -> bool:
        return bool(self._text)

    def __repr__(self) -> str:
        return MASK

    def __format__(self, spec: str) -> str:
        return format(MASK, spec)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Secret) and other._text == self._text

    def __hash__(self) -> int:
        return hash((Secret, self._text))

    def __reduce_ex__(self, protocol: Any) -> NoReturn:
        raise TypeError("a Secret cannot be pickled or copied; call `reveal()` to get its value")


def wrap_secrets(value: Any) -> Any:
    """Wrap every string in a JSON value in a `Secret`."""
    if isinstance(value, str):
        return Secret(value)
    if isinstance(value, list):
        return [wrap_secrets(item) for item in value]
    return {name: wrap_secrets(item) for name, item in value.items()} if isinstance(value, dict) else value


keep_released_names(__name__)
