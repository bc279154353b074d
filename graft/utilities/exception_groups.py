"""Unwrapping of the exception groups that nurseries raise."""

from __future__ import annotations

from typing import NoReturn, overload


@overload
def first_error[E: BaseException](error: BaseExceptionGroup[E]) -> E: ...
@overload
def first_error[E: BaseException](error: E) -> E: ...
def first_error(error: BaseException) -> BaseException:
    """Return the first exception in a group, however deeply it is nested. Any other error is returned as it is."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def unwrap_group(error: BaseException) -> BaseException:
    """Remove the groups around a single exception. A group of several is returned whole, so that none is lost."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error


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
