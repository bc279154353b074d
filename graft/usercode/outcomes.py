"""Exceptions with which a task declares whether it has had its effect."""

from __future__ import annotations


class OutcomeUnknown(Exception):
    """An exception that says that a `once` task may have taken effect.

    Graft treats it like a lost response: the step is uncertain until its `check` or an operator decides. Raise it for
    failures that Graft cannot recognize, such as a status 500 from a payment provider.
    """


class NoEffect(Exception):
    """An exception that says that a `once` task has not taken effect, whatever its causes show.

    Write `raise graft.NoEffect("no exchange rate") from error` if a request that precedes the effect times out.
    """
