"""The `[sim]` settings that describe the surroundings of real tasks (`real = true`)."""

from __future__ import annotations

import msgspec


class HttpRoute(msgspec.Struct, frozen=True):
    """The stand-in for the URLs below `prefix`. Exactly one of the other fields is set."""

    prefix: str
    model: str = ""
    recording: str = ""
    app: str = ""


class TaskEnvironment(msgspec.Struct, frozen=True):
    """The services and state of real tasks.

    Attributes:
        setup: The function that prepares each run, as `module:name`.
        snapshot: The function that returns additional state to compare.
        ignore: Glob patterns for the state that a retry may change.
    """

    routes: tuple[HttpRoute, ...] = ()
    setup: str = ""
    snapshot: str = ""
    ignore: tuple[str, ...] = ()
