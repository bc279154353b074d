"""The records of `graft check --live`, which replays unfinished runs without changing them."""

from __future__ import annotations

from typing import Final

from attrs import frozen

from graft.plan import ErrorRecord

# The verdicts on a run.
REPLAYED: Final = "replayed"
"""The code has replayed the history of each async flow in the run."""
NO_HISTORY: Final = "no_history"
"""The run has no async flow to replay, and its other checks have passed."""
FINISHED: Final = "finished"
"""The run finished or was removed before its turn."""
INCOMPATIBLE: Final = "incompatible"
"""The code cannot continue the run."""
UNCHECKED: Final = "unchecked"
"""The check could not be completed."""


@frozen
class RunCheck:
    """The result of checking one run.

    Attributes:
        verdict: `replayed`, `no_history`, `finished`, `incompatible` or `unchecked`.
        error: The first problem, for the last two verdicts. Its `node` is the path of the step, if there is one.
        old_branches: The names for which `graft.patched` returns False in this run.
    """

    run_id: str
    verdict: str
    error: ErrorRecord | None = None
    old_branches: tuple[str, ...] = ()


@frozen
class NeededFunction:
    """A Python function that a run may still call, by the name that the run has stored.

    Attributes:
        path: The step or node that would call it.
        node: That node, encoded.
        directory: The directory of its flow, relative to the run's base.
    """

    path: str
    node: bytes
    directory: str


@frozen
class ReplayOutline:
    """The parts of a run that other code must be able to continue.

    Attributes:
        flow: The name of the run's flow.
        scopes: The numbers of the scopes in which an async function has not ended.
    """

    flow: str
    is_finished: bool
    scopes: tuple[int, ...] = ()
    functions: tuple[NeededFunction, ...] = ()


@frozen
class TrialInput:
    """The input of one trial activation, for a process that has no access to the run. It contains secret params.

    Attributes:
        function: The function of the async flow.
        variables: The variables that it reads, as JSON. They include a page of its history.
        hidden: The values to redact.
    """

    function: NeededFunction
    variables: bytes
    hidden: tuple[str, ...]
