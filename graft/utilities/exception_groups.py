"""Unwrapping of the exception groups that nurseries raise."""

from __future__ import annotations

from typing import NoReturn


def raise_unwrapped(error: BaseException) -> NoReturn:
    """Raise an error that is inside the group, or another wrapper, that is being handled.

    A plain `raise` would make the wrapper the context of its own content. Code that follows the chain would never
    finish, such as tblib, which Dask and Django's test runner install to pickle exceptions.
    """
    context = error.__context__
    try:
        raise error from error.__cause__
    finally:
        error.__context__ = context
