"""Running a flow function, and telling its author what went wrong in the words of a compiler.

The module of the flow is the author's program: it may raise, exit, or never end. Whatever it does becomes a problem
with the author's line; frames of Graft and of libraries are left out.
"""

from __future__ import annotations

import re
import signal
import sysconfig
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType, ModuleType
from typing import Any, Final, NoReturn

from graft_dsl.python.documents import Inspection, every_node, write_documents
from graft_dsl.python.places import WHOLE, Positions, WrittenDocument, WrittenPlace, WrittenProblem
from graft_dsl.python.recording import CallSite, Recording
from graft_dsl.python.references import EARLY, Misuse, Reference
from graft_dsl.python.steps import FlowFunction, Planned, PlannedScope
from graft_dsl.suggest import closest, listed, quoted

MAX_CALLERS: Final = 3
REFERENCES: Final = tuple(each.__name__ for each in (Reference, Planned, PlannedScope))
_INSTALLED: Final = tuple(sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "purelib", "platlib"))


class _TookTooLong(BaseException):
    """Not an Exception: an author's `except Exception` would go on."""


def build_flow(
    load: Callable[[], ModuleType], name: str, shown: str, base: Path, inspection: Inspection, seconds: float
) -> dict[str, WrittenDocument]:
    """The documents of the flow `name` in the module that `load` imports; if `name` is empty, of the one that no other
    flow there calls. Relative paths in them start from `base`.

    What goes wrong is a problem of the first document. `shown`: what the author calls the module. Raises LookupError
    when there is no such module.
    """
    file = shown
    try:
        with _limit(seconds):
            module = load()
            file = module.__file__ or shown
            return write_documents(_recorded(module, name, shown), inspection, base)
    except LookupError as error:
        if file == shown and not _author_sites(error):
            raise
        return {shown: _failure(error, file, seconds)}
    except (Exception, SystemExit, _TookTooLong) as error:
        return {shown: _failure(error, file, seconds)}


@contextmanager
def _limit(seconds: float) -> Iterator[None]:
    def stop(number: int, frame: FrameType | None) -> NoReturn:
        raise _TookTooLong

    before = signal.signal(signal.SIGALRM, stop)
    signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


def _recorded(module: ModuleType, name: str, shown: str) -> Recording:
    """The flow `name` of a module, or the one that no other calls, planned."""
    found = {key: each for key, each in vars(module).items() if isinstance(each, FlowFunction)}
    if name:
        if name in found:
            return found[name].recorded({})
        guess = closest(name, found)
        is_there = hasattr(module, name)
        raise Misuse(
            f"{quoted(name)} is not a flow" if is_there else f"there is no flow {quoted(name)}",
            "put `@flow` above the function" if is_there else _others(guess, found),
            code="GR604",
        )
    own = {key: each for key, each in found.items() if each.function.__module__ == module.__name__}
    if not own:
        raise Misuse("there is no flow in this file", "put `@flow` above the function that plans it", code="GR604")
    flows: dict[int, Recording | None] = {}
    recorded = {key: each.recorded(flows) for key, each in own.items()}
    called = {id(node.what) for each in flows.values() if each is not None for node in every_node(each.root)}
    roots = {key: each for key, each in recorded.items() if id(each) not in called}
    if len(roots) == 1:
        return next(iter(roots.values()))
    ways = [f"{Path(shown).name}:{key}" for key in roots]
    raise Misuse(f"there are {len(roots)} flows in this file", f"name one: {listed(ways)}", code="GR604")


def _others(guess: str | None, found: Collection[str]) -> str | None:
    return f"did you mean `{guess}`?" if guess else f"there is {listed(found, 'and')}" if found else None


def _failure(error: BaseException, file: str, seconds: float) -> WrittenDocument:
    positions = Positions()
    places = [positions.of(site, WHOLE) for site in _author_sites(error)]
    if isinstance(error, SyntaxError) and error.filename:
        place = _place_of_syntax(error)
        places = [place, *(each for each in places if each.file != place.file)]
    if not places:
        places = [WrittenPlace(file, (1, 1, 0, 0), WHOLE)]
    callers = tuple(("called here", ("caller", number)) for number in range(1, min(len(places), MAX_CALLERS + 1)))
    code, message, suggestion = _told(error, seconds)
    problem = WrittenProblem(code, message, ("caller", 0), suggestion, callers)
    table: dict[Any, WrittenPlace] = {("caller", number): each for number, each in enumerate(places)}
    return WrittenDocument({}, {(): WrittenPlace(file, (1, 1, 0, 0), WHOLE)} | table, (problem,))


def _told(error: BaseException, seconds: float) -> tuple[str, str, str | None]:
    """Code, message and suggestion."""
    if isinstance(error, Misuse):
        return error.code, str(error), error.suggestion
    if isinstance(error, _TookTooLong):
        instead = "is there a loop without an end? Work belongs in a task, which runs later"
        return "GR603", f"building the flow takes more than {seconds:g} s", instead
    if isinstance(error, SyntaxError):
        return "GR601", f"not valid Python: {error.msg}", None
    if isinstance(error, RecursionError):
        return "GR603", "the functions call each other without an end", None
    if isinstance(error, TypeError) and re.search(
        rf"type ({'|'.join(REFERENCES)}|_FieldOfStep) is not JSON", str(error)
    ):
        return "GR602", f"{EARLY}: `json` cannot write it", "`fn.json(…)`"
    text = str(error).replace("_FieldOfStep", Reference.__name__)
    text = re.sub(rf"\b({'|'.join(REFERENCES)})\.(?=\w+\()", "", text)
    hint: str | None = None
    if isinstance(error, (TypeError, AttributeError)) and any(name in text for name in REFERENCES):
        hint = "a result is known only when the flow runs: what needs it belongs in a `@task`"
    if isinstance(error, ImportError) and "relative import" in text:
        hint = "name a module of a package as Python does: `package.module:flow`, from the directory of the package"
    return "GR601", f"{type(error).__name__}{': ' if text else ''}{text}", hint


def _place_of_syntax(error: SyntaxError) -> WrittenPlace:
    line, column = error.lineno or 1, max(0, (error.offset or 1) - 1)
    end = max(column + 1, (error.end_offset or 0) - 1) if error.end_lineno == error.lineno else column + 1
    return WrittenPlace(error.filename or "", (line, line, column, end), WHOLE)


def _author_sites(error: BaseException) -> list[CallSite]:
    """Where the author's code was, the innermost first; of each line once."""
    found: dict[tuple[str, int], CallSite] = {}
    at = error.__traceback__
    while at is not None:
        code, name = at.tb_frame.f_code, str(at.tb_frame.f_globals.get("__name__", ""))
        is_library = code.co_filename.startswith(("<", *_INSTALLED)) or name.partition(".")[0] in ("graft", "graft_dsl")
        if not is_library:
            found[code.co_filename, at.tb_lineno] = CallSite(code, at.tb_lasti)
        at = at.tb_next
    return list(found.values())[::-1]
