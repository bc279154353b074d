"""The context object passed to Python steps."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from functools import cache
from os import PathLike, fspath
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, TypedDict

from attrs import Factory, field, frozen

from graft.stored_names import keep_released_names
from graft.usercode.function_calls import FunctionCall


class KeptFile(TypedDict):
    """A reference to a stored file, as returned by `Context.keep`.

    Attributes:
        path: The file's original path.
        size: Its size in bytes.
        sha256: The hexadecimal SHA-256 digest of its content.
    """

    path: str
    size: int
    sha256: str


@frozen(eq=False, repr=False)
class Context:
    """A Python step's handle on its current attempt.

    Graft passes it to the parameter that is named `ctx` or annotated as `Context`. It is safe to share with the step's
    other tasks and threads.

    Attributes:
        run_id: The id of the run.
        step: The step's path, such as `pick[3]/pack`.
        attempt: The attempt number, starting at 1.
        idempotency_key: A key that is stable across attempts. Pass it to external services to deduplicate retries.
        item: The current item of a mapped step, otherwise None.
        index: The item's index in a mapped step, the iteration number with `repeat`, otherwise None.
        undoes_key: In an undo, the idempotency key of the step being undone.
        traceparent: The W3C trace context of the attempt or of the run's caller. It is empty without tracing.
        run_started_ms: The run's start, in Unix milliseconds. It distinguishes runs that have had the same id.
        start_context: In an app, the strings that the run's caller has passed on. See `App.on_start`.
    """

    run_id: str
    step: str
    attempt: int
    idempotency_key: str
    _log: Callable[[str], None]
    item: Any = None
    index: int | None = None
    undoes_key: str = ""
    _beat: Callable[[str], None] = lambda text: None
    _keep: Callable[[str], Any] = lambda path: {"path": path}
    _seconds_left: Callable[[], float] = lambda: math.inf
    _is_stopped: Callable[[], bool] = lambda: False
    _scratch: Callable[[], str] = Factory(lambda: cache(mkdtemp))
    traceparent: str = ""
    run_started_ms: int = 0
    _emit: Callable[[Any], None] = lambda chunk: None
    _keep_heartbeat: Callable[[object], None] = lambda progress: None
    _last_heartbeat: Callable[[], Any] = lambda: None
    _record_commit: Callable[[], None] = lambda: None  # for `graft.database`
    start_context: Mapping[str, str] = field(factory=dict, kw_only=True)
    _call: FunctionCall = field(factory=FunctionCall, kw_only=True)

    @property
    def function_name(self) -> str:
        """The dotted name of the function that the step calls, such as `accounts.tasks.send`."""
        return self._call.description.name

    @property
    def args(self) -> tuple[Any, ...]:
        """The arguments that the function gets by position. Graft passes them by name wherever it can."""
        return self._call.description.args

    @property
    def kwargs(self) -> dict[str, Any]:
        """The arguments that the function gets by name, without its `Context` and its defaults."""
        return dict(self._call.description.kwargs)

    @property
    def result(self) -> Any:
        """For `App.around_step`: what the function has returned. It is None until then, and if the function raises."""
        result = self._call.result
        return None if result is None else self._call.description.read_result(result)

    @property
    def scratch(self) -> Path:
        """A directory that is private to this run, and shared by its steps on this machine."""
        return Path(self._scratch())

    @property
    def seconds_left(self) -> float:
        """The time remaining until the attempt's `timeout`, or `math.inf` if it has none."""
        return self._seconds_left()

    @property
    def is_stopped(self) -> bool:
        """True once the step has been cancelled or has timed out, or its worker has asked it to stop.

        Long-running synchronous functions should poll this and return early. Async functions are cancelled at their
        next checkpoint.
        """
        return self._is_stopped()

    @property
    def last_heartbeat(self) -> Any:
        """The last value that an earlier attempt of this step passed to `heartbeat`, in its JSON form, or None.

        A retry can resume from it. It may be an older value or None, as after a crash, so the work that follows it
        must be safe to repeat.
        """
        return self._last_heartbeat()

    def log(self, *parts: object) -> None:
        """Write a line to the step's log, joining `parts` with spaces like `print`."""
        self._log(" ".join(map(str, parts)))

    def heartbeat(self, progress: object = None) -> None:
        """Report that the step is still alive.

        An attempt times out if it sends no heartbeat within the node's `heartbeat` interval. Without that setting, this
        does nothing. It can be called from any thread, at any rate.

        Args:
            progress: A value to display as the step's progress. If omitted, the previous one remains. A retry reads it
                as `last_heartbeat`, if it can be converted to at most 4 KiB of JSON and contains no secret.
        """
        if progress is not None:
            self._keep_heartbeat(progress)
        self._beat("" if progress is None else str(progress))

    def emit(self, chunk: Any) -> None:
        """Append a chunk to the run's stream, which callers read with `Run.stream`.

        It never blocks, and can be called from any thread. Chunks are recorded in batches, and all of them before the
        step's outcome. If the step runs again, readers first get a reset.

        Args:
            chunk: A string, or another value that can be converted to JSON.

        Raises:
            UsageError: The chunk is not JSON or exceeds 64 KiB, or the attempt has emitted 16 MiB.
        """
        self._emit(chunk)

    def keep(self, path: str | PathLike[str]) -> KeptFile:
        """Store a file for later steps. This blocks while copying, so async steps should call it in a thread.

        Args:
            path: The file to store.

        Returns:
            A reference to include in the step's result. A step that takes it as input gets the path of a local copy.

        Raises:
            OSError: The file cannot be read.
            StorageError: The file cannot be stored.
        """
        stored: KeptFile = self._keep(fspath(path))
        return stored

    def __repr__(self) -> str:
        return f"<Context of {self.run_id} {self.step}, attempt {self.attempt}>"


keep_released_names(__name__)
