"""Execution of flow functions, within time limits.

User code may raise, exit or hang. Each of these becomes a diagnostic at the user's line, with Graft and library frames
removed.

Importing large libraries on a cold machine takes much longer than any flow function should, so imports have a separate
limit. That includes the imports inside a flow function, which a periodic timer recognizes by the call stack.
"""

from __future__ import annotations

import re
import signal
import sys
import sysconfig
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType, ModuleType
from typing import Any, Final

from attrs import evolve

from graft.errors import import_hint
from graft.utilities.lazy_imports import global_value
from graft_dsl.python.app_tasks import AppTask
from graft_dsl.python.documents import Inspection, write_documents
from graft_dsl.python.locations import WHOLE, Positions, WrittenDocument, WrittenLocation, WrittenProblem
from graft_dsl.python.recording import CallSite, Recording, iter_nodes
from graft_dsl.python.references import RUNTIME_VALUE, Misuse, Reference
from graft_dsl.python.steps import FlowFunction, Planned, PlannedScope
from graft_dsl.suggest import closest, format_names, quoted

SAMPLE_SECONDS: Final = 0.25

MAX_CALLERS: Final = 3
REFERENCES: Final = tuple(cls.__name__ for cls in (Reference, Planned, PlannedScope, *Reference.__subclasses__()))
_INSTALLED: Final = tuple(sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "purelib", "platlib"))


# Time limits


class BuildTimeout(BaseException):
    """An exceeded limit. A BaseException, so that `except Exception` in user code cannot swallow it."""

    def __init__(self, seconds: float, *, is_import: bool) -> None:
        activity = "importing the flow's modules" if is_import else "building the flow"
        super().__init__(f"{activity} took more than {seconds:g} s")
        self.suggestion = (
            "move import-time work into a task, or raise the limit with GRAFT_IMPORT_SECONDS"
            if is_import
            else "check for an infinite loop, and move slow work into a task"
        )


@contextmanager
def time_limits(build_seconds: float, import_seconds: float) -> Iterator[None]:
    """Raise BuildTimeout in the main thread once imports, or all other code, have used up their time."""
    if threading.current_thread() is not threading.main_thread():  # an async flow is compiling a sub-flow
        yield
        return
    spent: defaultdict[bool, float] = defaultdict(float)
    sampled_at = time.monotonic()

    def sample(signum: int, frame: FrameType | None) -> None:
        nonlocal sampled_at
        is_import, now = _is_importing(frame), time.monotonic()
        spent[is_import] += now - sampled_at
        sampled_at = now
        if spent[is_import] >= (limit := import_seconds if is_import else build_seconds):
            signal.setitimer(signal.ITIMER_REAL, 0)
            raise BuildTimeout(limit, is_import=is_import)

    previous = signal.signal(signal.SIGALRM, sample)
    interval = min(SAMPLE_SECONDS, build_seconds)
    outer_timer = signal.setitimer(signal.ITIMER_REAL, interval, interval)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)
        signal.setitimer(signal.ITIMER_REAL, *outer_timer)  # such as the time limit of a simulated flow


def _is_importing(frame: FrameType | None) -> bool:
    """Return whether `frame` runs on behalf of an import that the builder, or code called by it, has started."""
    while frame is not None and frame.f_globals.get("__name__") != f"{__package__}.builder":
        if frame.f_code.co_filename.startswith("<frozen importlib") or frame.f_code.co_name == "<module>":
            return True
        frame = frame.f_back
    return False


# Building


def build_flow(
    load: Callable[[], ModuleType],
    name: str,
    display_name: str,
    base: Path,
    inspection: Inspection,
    seconds: float,
    import_seconds: float | None = None,
) -> dict[str, WrittenDocument]:
    """Import a module with `load`, and return the documents of its flow `name`.

    An empty `name` selects the only flow that no other flow calls. Paths are made relative to `base`. Errors are
    attached to the first document, except that a missing module raises LookupError.
    """
    file = display_name
    try:
        with time_limits(seconds, import_seconds or seconds):
            module = load()
            file = module.__file__ or display_name
            documents = write_documents(_record_flow(module, name, display_name), inspection, base)
            return {key: evolve(document, module=module.__name__) for key, document in documents.items()}
    except LookupError as error:
        if file == display_name and not _user_call_sites(error):
            raise
        return {display_name: _error_document(error, file)}
    except (Exception, SystemExit, BuildTimeout) as error:
        return {display_name: _error_document(error, file)}


def build_object(flow: FlowFunction, base: Path, inspection: Inspection) -> dict[str, WrittenDocument]:
    """Return the documents of a flow in the caller's own process, without a time limit. See `build_flow`."""
    try:
        recording = flow.recorded({})
    except Exception as error:
        file = flow.function.__code__.co_filename
        return {file: _error_document(error, file)}
    return write_documents(recording, inspection, base)


def _record_flow(module: ModuleType, name: str, display_name: str) -> Recording:
    """Record the flow `name`, or the module's only root flow."""
    selected = global_value(vars(module), name)
    functions = {key: candidate for key, candidate in vars(module).items() if isinstance(candidate, FlowFunction)}
    if name:
        if name in functions:
            return functions[name].recorded({})
        if isinstance(task := selected, AppTask):
            hint = f"once a worker has registered it, start it by its name: `graft run {task.flow.options()['name']}`"
            hint += f"; to simulate it, use `graft sim MODULE:APP.{task.flow.options()['name']}`"
            raise Misuse(f"{quoted(name)} is a task of an app, not a flow", hint, code="GR604")
        guess = closest(name, functions)
        exists = hasattr(module, name)
        raise Misuse(
            f"{quoted(name)} is not a flow" if exists else f"unknown flow {quoted(name)}",
            "decorate the function with `@flow`" if exists else _suggest_flow(guess, functions),
            code="GR604",
        )
    own = {key: candidate for key, candidate in functions.items() if candidate.function.__module__ == module.__name__}
    if not own:
        hint = "decorate a function with `@flow`"
        apps = {id(task.flow.app) for task in vars(module).values() if isinstance(task, AppTask)}
        if app := next((key for key, value in vars(module).items() if id(value) in apps), ""):
            hint = f"to simulate or check the tasks of its app, name that instead: `{Path(display_name).stem}:{app}`"
        raise Misuse("no flow found in this file", hint, code="GR604")
    flows: dict[int, Recording | None] = {}
    recorded = {key: candidate.recorded(flows) for key, candidate in own.items()}
    called = {
        id(node.payload) for candidate in flows.values() if candidate is not None for node in iter_nodes(candidate.root)
    }
    roots = {key: candidate for key, candidate in recorded.items() if id(candidate) not in called}
    if len(roots) == 1:
        return next(iter(roots.values()))
    targets = [f"{Path(display_name).name}:{key}" for key in roots]
    raise Misuse(f"there are {len(roots)} flows in this file", f"select one: {format_names(targets)}", code="GR604")


def _suggest_flow(guess: str | None, names: Collection[str]) -> str | None:
    return f"did you mean `{guess}`?" if guess else f"the file defines {format_names(names, 'and')}" if names else None


def _error_document(error: BaseException, file: str) -> WrittenDocument:
    positions = Positions()
    places = [positions.locate(site, WHOLE) for site in _user_call_sites(error)]
    if isinstance(error, SyntaxError) and error.filename:
        line, column = error.lineno or 1, max(0, (error.offset or 1) - 1)
        end = max(column + 1, (error.end_offset or 0) - 1) if error.end_lineno == error.lineno else column + 1
        location = WrittenLocation(error.filename or "", (line, line, column, end), WHOLE)
        places = [location, *(frame for frame in places if frame.file != location.file)]
    if not places:
        places = [WrittenLocation(file, (1, 1, 0, 0), WHOLE)]
    callers = tuple(("called here", ("caller", number)) for number in range(1, min(len(places), MAX_CALLERS + 1)))
    code, message, suggestion = _describe_error(error)
    problem = WrittenProblem(code, message, ("caller", 0), suggestion, callers)
    table: dict[Any, WrittenLocation] = {("caller", index): frame for index, frame in enumerate(places)}
    return WrittenDocument({}, {(): WrittenLocation(file, (1, 1, 0, 0), WHOLE)} | table, (problem,))


def needs_django_setup(error: BaseException) -> bool:
    """Return whether this is an error that Django raises if it is used before `django.setup()`."""
    exceptions = sys.modules.get("django.core.exceptions")
    apps = sys.modules.get("django.apps")
    if exceptions is None or (apps is not None and apps.apps.ready):
        return False
    return isinstance(error, (exceptions.ImproperlyConfigured, exceptions.AppRegistryNotReady))


def _describe_error(error: BaseException) -> tuple[str, str, str | None]:
    """Return the diagnostic code, message and hint for an exception."""
    if isinstance(error, Misuse):
        return error.code, str(error), error.suggestion
    if isinstance(error, BuildTimeout):
        return "GR603", str(error), error.suggestion
    if isinstance(error, SyntaxError):
        advice = "make the function an `async def`; a flow can be one" if "outside async" in error.msg else None
        return "GR601", f"invalid Python syntax: {error.msg}", advice
    if isinstance(error, RecursionError):
        return "GR603", "maximum recursion depth exceeded while building the flow", None
    if isinstance(error, TypeError) and re.search(rf"type ({'|'.join(REFERENCES)}) is not JSON", str(error)):
        return "GR602", f"{RUNTIME_VALUE} cannot be serialized with `json`", "use `fn.json(…)`"
    if isinstance(error, ValueError) and re.search(rf"input_type=({'|'.join(REFERENCES)})\]", str(error)):
        advice = "create the model in a `@task`, or pass a dict of its fields to a parameter annotated with the model"
        return "GR602", f"{RUNTIME_VALUE} cannot be validated by pydantic", advice
    text = re.sub("_FieldOfStep|_CallableField|ScopeVariable", Reference.__name__, str(error))
    text = re.sub(rf"\b({'|'.join(REFERENCES)})\.(?=\w+\()", "", text)
    hint: str | None = None
    if isinstance(error, (TypeError, AttributeError)) and any(name in text for name in REFERENCES):
        hint = "results are available only at run time; move this code into a `@task`"
        if unit := re.search(r"timedelta (\w+) component", text):
            hint = f"multiply by the run-time value instead: `timedelta({unit[1]}=1) * n`"
    if isinstance(error, ImportError) and "relative import" in text:
        hint = "load it as `package.module:flow` from the directory that contains the package"
    elif isinstance(error, ImportError):
        hint = import_hint(sys.executable)
    elif needs_django_setup(error):
        hint = (
            "Django is not set up; use a `graft.django.App`, set DJANGO_SETTINGS_MODULE, "
            "and name the app instead of the flow, as in `graft worker MODULE:APP`"
        )
    return "GR601", f"{type(error).__name__}{': ' if text else ''}{text}", hint


def _user_call_sites(error: BaseException) -> list[CallSite]:
    """Return the distinct user-code lines of a traceback, innermost first."""
    sites: dict[tuple[str, int], CallSite] = {}
    traceback = error.__traceback__
    while traceback is not None:
        code, name = traceback.tb_frame.f_code, str(traceback.tb_frame.f_globals.get("__name__", ""))
        is_library = code.co_filename.startswith(("<", *_INSTALLED)) or name.partition(".")[0] in ("graft", "graft_dsl")
        if not is_library:
            sites[code.co_filename, traceback.tb_lineno] = CallSite(code, traceback.tb_lasti)
        traceback = traceback.tb_next
    return list(sites.values())[::-1]
