"""The substitute for an argument or a field of an exception that has no stored form."""

from __future__ import annotations

from typing import Any, NoReturn

from graft.errors import GraftError
from graft.values.classes import loaded_class


class Unrecorded:
    """An object that raises on any use, since a default value could send the flow down the wrong branch.

    If `classes` has references to the class of the original and its bases, `isinstance` answers as it did for that.
    If `texts` has its `str` and its `repr`, the message of the exception stays the same.
    """

    def __init__(self, description: str, classes: list[str] | None = None, texts: list[str] | None = None) -> None:
        self.__description = description
        self.__classes = classes or []
        self.__texts = texts or [f"<not recorded: {description}>"] * 2

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        # A flow can name only the classes that are loaded, so nothing needs to be imported.
        return next(filter(None, map(loaded_class, self.__classes)), Unrecorded)

    def __getstate__(self) -> list[Any]:
        return [self.__description, self.__classes, self.__texts]

    def __str__(self) -> str:
        return self.__texts[0]

    def __repr__(self) -> str:
        return self.__texts[1]

    def __refuse(self, *_: Any) -> NoReturn:
        hint = "catch the exception in the task, and raise one that has the values which the flow needs"
        raise GraftError(f"{self.__description}, which cannot be recorded", hint=hint)

    def __getattr__(self, name: str) -> NoReturn:
        # An exception may pass lookups on to a field, and Python looks for optional names such as `__notes__`.
        if name.startswith("__") and name.endswith("__"):
            raise AttributeError(name)
        self.__refuse()

    __bool__ = __eq__ = __lt__ = __gt__ = __le__ = __ge__ = __getitem__ = __iter__ = __call__ = __refuse
    __hash__ = None  # type: ignore[assignment]
