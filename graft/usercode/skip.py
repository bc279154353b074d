"""Exceptions that end an attempt without failing it."""

from __future__ import annotations

from graft.stored_names import keep_released_names


class Skip(Exception):
    """An exception that marks the current step as skipped rather than failed.

    The message is recorded as the reason: `raise graft.Skip("nothing to send")`.
    """


class CannotStart(Skip):
    """A class node's `can_start` deferred the step. The message is the reason."""


keep_released_names(__name__)
