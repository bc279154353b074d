"""Step options as Python keywords, and the object that `using` returns."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Literal, NoReturn, TypedDict

from graft.plan.durations import Duration
from graft_dsl.python.recording import in_async_flow, recording
from graft_dsl.python.references import Misuse, Reference
from graft_dsl.python.runtime import get_runtime
from graft_dsl.suggest import closest

Table = Mapping[str, Any]


class StepOptions(TypedDict, total=False):
    """The keywords of `using`: `name`, `arguments_may_change`, and a task's keys in `graft_dsl.grammar.keys`.

    The compiler validates the values, and rejects the options that do not apply to a sub-flow or in an async flow.
    """

    affinity: str | Table
    arguments_may_change: bool
    artifacts: Any
    as_: str
    cache: Duration | Table
    catch: Sequence[Table]
    check: Callable[..., Any] | Table
    check_delay: Duration
    concurrency: Table
    doc: str
    each_key: Any
    effect: str
    ends: Literal["failed"]
    event_loop: str
    executor: str
    executor_options: Table
    expands: Any
    fail_fast: bool
    for_each: Any
    heartbeat: Duration
    join: str
    labels: Mapping[str, str]
    matrix: Table
    max_parallel: int | Reference
    name: str
    needs: Sequence[Any]
    on_failure: str
    pickle: bool
    priority: int
    queue: str
    queue_timeout: Duration
    repeat: Table
    resources: Table
    retry: Table
    returns: Any
    runs_on: Mapping[str, str]
    timeout: Duration | Reference
    tolerate: int | str
    total_timeout: Duration
    trust_check: bool
    undo: Callable[..., Any] | Table
    use: Any
    uses: Any
    when: Any
    with_: Table


class Configured:
    """A task or flow with step options for its calls, as returned by `using`.

    Attributes:
        target: The task or flow.
        keywords: The options, spelled with the trailing underscore that tells them from the target's own parameters.
    """

    def __init__(self, target: Any, params: Collection[str], options: Mapping[str, Any]) -> None:
        # Code that inspects what a task refers to follows `__wrapped__`.
        self.target = self.__wrapped__ = target
        self.keywords = {_keyword_of(option, params): value for option, value in options.items()}

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        if recording.get() is None and not in_async_flow():
            return self.target(*args, **kwargs)
        return self.target(*args, **self.keywords | kwargs)

    def map(self, /, *args: Any, **kwargs: Any) -> Any:
        """Run the target once per item. See `Task.map`."""
        return self.target.map(*args, **self.keywords | kwargs)


def without_using(function: Any, kwargs: dict[str, Any]) -> tuple[Any, dict[str, Any]]:
    """Return the task and the keywords of a call of `function`, which may be the result of `using`."""
    if isinstance(function, Configured):
        return function.target, function.keywords | kwargs
    return function, kwargs


def find_unfilled_undo(undo: Any, params_of: Callable[[Any], Collection[str]]) -> Iterator[Misuse]:
    """Yield a warning if the value of the `undo` option is a function that seems to expect the step's result.

    `params_of` returns the names of a function's parameters, without the one for its context. A required parameter
    needs no warning, since it is an error.
    """
    task, keywords = without_using(undo, {})
    function = getattr(task, "__graft_function__", task)
    if not inspect.isfunction(function) or "with_" in keywords:
        return
    names = params_of(function)
    for name, param in inspect.signature(function).parameters.items():
        if name in names and param.kind is not param.KEYWORD_ONLY and param.default is not param.empty:
            text = f"the `undo` option calls `{function.__name__}` without the step's result, so `{name}` is not set"
            hint = f"to pass the result, use `.undo({function.__name__})` on the step; or make `{name}` keyword-only"
            yield Misuse(text, hint, code="GR614")
            return


def _keyword_of(option: str, params: Collection[str]) -> str:
    """Return the keyword that sets `option` in a call of a function with these parameters."""
    known = StepOptions.__optional_keys__
    if option not in known:
        guess = closest(option, sorted(known))
        if option in params or guess is None:
            hint = "pass the function's arguments in the call that follows: `.using(timeout=…)(x)`"
        else:
            hint = f"did you mean `{guess}`?"
        _refuse(f"`using()` got the unknown step option `{option}`", hint)
    keyword = f"{option.rstrip('_')}_"
    if keyword in params:
        _refuse(f"`using()` cannot set `{option}`, because `{keyword}` is a parameter", "rename that parameter")
    return keyword


def _refuse(problem: str, hint: str) -> NoReturn:
    if in_async_flow():
        get_runtime().refuse_options(problem, hint)
    raise TypeError(f"{problem}; {hint}")
