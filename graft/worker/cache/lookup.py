"""Lookup and validation of cached step results."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Awaitable, Callable, Iterator
from functools import lru_cache
from itertools import count
from typing import TYPE_CHECKING, Final, cast
from urllib.parse import unquote

import msgspec
import trio
from msgspec.structs import replace

from graft.ids import KeyParts
from graft.plan.actions import PythonAction
from graft.plan.artifacts import files_in, is_stored
from graft.plan.records import CODE, FILES
from graft.plan.types import problems
from graft.statuses import CACHE_MISS, WARNING_PREFIX
from graft.worker.assignment import CacheHit, Outcome
from graft.worker.cache.values import MAX_NAME
from graft.worker.failures import StepFailure
from graft.worker.files.access import AbandonFlag, in_thread
from graft.worker.files.write_ledger import writer_of
from graft.worker.secrets import MASKED

if TYPE_CHECKING:
    from graft.usercode import PythonFunction
    from graft.worker.attempt import RunningAttempt
    from graft.worker.cache.dependencies import Dependencies
    from graft.worker.cache.keys import CacheKey
    from graft.worker.cache.observed_commands import CommandDependencies

UNSEEN_OPENS: Final = "the cache may miss changes to files that DuckDB, Polars or PyArrow open"
_MASKED_MARKER: Final = ("masked:", b"")  # among the dependencies of a redacted result, so that each hit warns too
DECLARE_OUTPUT: Final = 'if the step only writes it, declare it with `output = "file"` or `"files"`, and `output_path`'
LIST_FILES: Final = "list them in its key as `file:PATTERN`"
IGNORED_CHANGE: Final = (
    "has changed, but the cache ignores that, because the command updates it in place; "
    "if the result depends on it, put a version or a date in the key, or remove `cache`"
)
LIST_OTHER_FILES: Final = 'list its inputs in its key, as in `key = ["inputs", "code", "file:data/*.csv"]`'


async def run_cached(
    attempt: RunningAttempt,
    run: Callable[[RunningAttempt], Awaitable[Outcome]],
    load_function: Callable[[RunningAttempt, PythonAction], PythonFunction],
) -> Outcome:
    """Return the cached result for the attempt's key, or run the attempt and have its result cached."""
    from graft.usercode.path_prediction import may_return_paths
    from graft.worker.cache.dependencies import NATIVE_UNSEEN, as_file_uses
    from graft.worker.cache.keys import CacheKey, Uncacheable  # flows without a cache start faster
    from graft.worker.cache.output_files import list_other_files, put_outputs_in_place

    # The signature of a Python step's function tells which arguments are paths.
    action = attempt.assignment.node.action
    function = load_function(attempt, action) if isinstance(action, PythonAction) else None
    key = CacheKey(attempt, function, attempt.resources.code.cache_key_parts(attempt.assignment.node))
    try:
        await key.read()
        dependencies = _dependencies(attempt, key, function)
    except OSError as error:
        attempt.log.note(f"cache bypassed: {_describe(error)}")
        return await run(attempt)
    if empty := key.empty_patterns:
        return _not_cached(attempt, await run(attempt), f"no file matches `{'`, `'.join(empty)}`")
    command = _command_of(attempt)
    cached = await _find_result(attempt, key)
    checks, needs_checks = _type_checks(attempt, function)
    if checks and (cached is None or needs_checks(cached.value)):
        cached = await _look_up(attempt, (*key.parts, *checks))
    changed_output = None
    if (
        cached is not None
        and await _is_still_valid(attempt, cached.value)
        and await _paths_are_intact(function, cached)
        and (dependencies is None or await dependencies.are_current(cached))
        and (changed_output := await put_outputs_in_place(attempt, key, cached)) is None
    ):
        # The key may be that of another run's file.
        if attempt.claim is None and attempt.assignment.may_read_shared_results():
            await attempt.files.claim_inputs()
        if attempt.footprint is not None:
            attempt.footprint.take_from_cache(key.contents, key.command, function)
            attempt.footprint.observed = tuple(as_file_uses(cached.dependencies))
        attempt.files.returns_paths = function is not None and may_return_paths(function)
        await attempt.record_result(cached.value)
        source = cached.source
        if _MASKED_MARKER in cached.dependencies:
            source += f"; {WARNING_PREFIX}the result {MASKED}"
        if (NATIVE_UNSEEN, b"") in cached.dependencies and not _lists_files(attempt):
            source += f"; {WARNING_PREFIX}{UNSEEN_OPENS}; {LIST_FILES}"
        if command is not None and command.ignored_change and not _lists_files(attempt):
            name = command.ignored_change[:MAX_NAME].encode(errors="replace").decode()
            source += f"; {WARNING_PREFIX}{name} {IGNORED_CHANGE}"
        if key.suspected_credentials and _is_first(attempt, warning := _credentials_warning(key.suspected_credentials)):
            source += f"; {WARNING_PREFIX}{warning}"
        if warning := _oversized_warning(attempt, key):
            source += f"; {WARNING_PREFIX}{warning}"
        return Outcome("succeeded", cached.value, source=source, key_digest=cached.key_digest)
    if command is not None:
        await command.start()
    outcome = await run(attempt)
    if outcome.status != "succeeded" or outcome.state is not None:  # state updates are not cached
        return outcome
    if attempt.python_step is not None and not attempt.python_step.is_called:
        return _with_miss_reason(outcome, dependencies)  # a dedicated process computed the key from what it observed
    attempt.suspend_timeout()  # the step has finished, however long its outputs take to hash
    try:
        outcome = replace(outcome, dependencies=await _record(attempt, key, dependencies))
    except (OSError, Uncacheable) as error:
        return _not_cached(attempt, outcome, _describe(error) if isinstance(error, OSError) else str(error))
    outcome = _with_miss_reason(outcome, dependencies)
    # The key covers the outputs too. If the cache has the key that they now give, nothing else caused the miss.
    if key.rewritten and attempt.assignment.workspace.is_shared and await _look_up(attempt, key.parts) is not None:
        changed_output = f"{key.rewritten[0][:MAX_NAME]} was missing or had changed"
    elif command is not None and command.changed_output:
        changed_output = f"{command.changed_output[:MAX_NAME]} was missing or had changed"
    reason = "" if changed_output is None else f"{CACHE_MISS}{changed_output}"
    if dependencies is not None and dependencies.new_file:
        reason = f"{CACHE_MISS}{dependencies.new_file[:MAX_NAME]} had appeared"
    if reason and not attempt.warning:
        outcome = replace(outcome, source=attempt.redact(reason.encode(errors="replace").decode()))
    if others := await list_other_files(attempt, outcome.value):
        outcome = replace(outcome, dependencies=(*outcome.dependencies, *others))
    if attempt.has_masked_value:
        outcome = replace(outcome, dependencies=(*outcome.dependencies, _MASKED_MARKER))
    return replace(outcome, cache_key=(*key.parts, *checks) if needs_checks(outcome.value or b"null") else key.parts)


def _dependencies(attempt: RunningAttempt, key: CacheKey, function: PythonFunction | None) -> Dependencies | None:
    """Return the observed dependencies of a step. A key without `code` covers only what it lists. Raises OSError."""
    from graft.worker.cache.dependencies import FunctionDependencies

    if key.command is not None:
        from graft.worker.cache.observed_commands import CommandDependencies

        attempt.observation = command = CommandDependencies(attempt, key)
        return command
    cache = attempt.assignment.node.cache
    if function and attempt.python_step and cache and CODE in cache.key:
        return FunctionDependencies(attempt.python_step, function, attempt.assignment.workspace)
    return None


def _command_of(attempt: RunningAttempt) -> CommandDependencies | None:
    return cast("CommandDependencies | None", attempt.observation)


async def _find_result(attempt: RunningAttempt, key: CacheKey) -> CacheHit | None:
    """Return the latest result for a key. That of an unobserved command is stored under the guessed files too."""
    from graft.worker.cache.dependencies import SEEN

    cached = await _look_up(attempt, key.parts)
    if attempt.observation is None or (unobserved_parts := key.unobserved_parts) is None:
        return cached
    unobserved = await _look_up(attempt, unobserved_parts)
    results = [cached] if cached is not None and SEEN in cached.dependencies else []
    results += filter(None, [unobserved])
    return max(results, key=lambda result: result.created_at, default=None)


async def _record(attempt: RunningAttempt, key: CacheKey, dependencies: Dependencies | None) -> KeyParts:
    """Return the dependencies of a step that has just run, and refresh its key. Raises Uncacheable or OSError."""
    from graft.worker.cache.dependencies import FunctionDependencies, as_file_uses
    from graft.worker.cache.footprints import UNSTABLE
    from graft.worker.cache.keys import Uncacheable

    function = dependencies if isinstance(dependencies, FunctionDependencies) else None
    command = _command_of(attempt)
    if function is not None and (problem := function.stop_recording()) and not _lists_files(attempt):
        attempt.warn(f"{UNSEEN_OPENS}, because {problem}; {LIST_FILES}")
    await key.refresh()
    record = () if command is None else await command.record()
    changed = key.find_changed_input(frozenset() if command is None else command.overwritten)
    if changed is None and function is not None:
        record = await function.record(key, attempt.files.staged)
    if attempt.footprint is not None:
        attempt.footprint.observed = tuple(as_file_uses(record))
    if unstable := [name for name, digest in record if digest == UNSTABLE]:
        raise Uncacheable(f"{unquote(unstable[0].partition(':')[2])} changed while the step ran")
    if changed is not None:
        hint = f"; {DECLARE_OUTPUT}" if attempt.assignment.node.kind in ("run", "exec") else ""
        raise Uncacheable(f"{changed} changed while the step ran{hint}")
    if warning := _oversized_warning(attempt, key):
        attempt.warn(warning)
    if command is not None and command.gap and not _lists_files(attempt) and _is_first(attempt, command.gap):
        attempt.warn(f"{command.gap}; {LIST_OTHER_FILES}")
    return record


def _credentials_warning(names: set[str]) -> str:
    return (
        f"the cache key leaves out {', '.join(f'${name}' for name in sorted(names))}, which may hold a credential; "
        "if the result depends on it, pass it as a param, and otherwise declare it as a secret"
    )


def _oversized_warning(attempt: RunningAttempt, key: CacheKey) -> str:
    """Return the warning for a named directory that the key leaves out, if one is due."""
    path = next((item.path / item.pattern for item in key.contents if item.is_oversized), None)
    if path is None or _lists_files(attempt) or not _is_first(attempt, str(path)):
        return ""
    text = f"the cache may miss changes in {path}, which is too large or has unreadable files; {LIST_OTHER_FILES}"
    return attempt.redact(text.encode(errors="replace").decode())


def _is_first(attempt: RunningAttempt, warning: str) -> bool:
    """Return whether no other item of the same map has given a warning."""
    assignment = attempt.assignment
    return next(_occurrences(assignment.run_id, assignment.workspace.scratch, writer_of(assignment), warning)) == 0


@lru_cache(maxsize=1024)
def _occurrences(run_id: str, scratch: bytes, node: str, warning: str) -> Iterator[int]:
    return count()


def _lists_files(attempt: RunningAttempt) -> bool:
    cache = attempt.assignment.node.cache
    return cache is not None and any(isinstance(part, str) and part.startswith(FILES) for part in cache.key)


def _with_miss_reason(outcome: Outcome, dependencies: Dependencies | None) -> Outcome:
    return (
        replace(outcome, dependencies=dependencies.with_miss_reason(outcome.dependencies)) if dependencies else outcome
    )


def _type_checks(attempt: RunningAttempt, function: PythonFunction | None) -> tuple[KeyParts, Callable[[bytes], bool]]:
    """Return a key part for this flow's checks for undeclared types, and a test of whether a result depends on them.

    A result in which a string may have been a Decimal is cached with that part, which proves that it passed the checks.
    So is any result for a receiver with an ambiguous annotation, since it needs type hints that others do not.
    """
    if function is None:
        return (), lambda _: False
    from graft.usercode.signatures import result_type
    from graft.worker.python.result_checks import ambiguous_receivers, checked_uses, hidden_decimal_use

    resolver = attempt.resources.code.resolver(attempt.assignment.base)
    uses = checked_uses(function, attempt.assignment.dataflow, resolver)
    declared = result_type(function)
    receivers = ambiguous_receivers(function, attempt.assignment.dataflow, resolver)
    if not receivers and (not uses or "Any" not in str(declared)):
        return (), lambda _: False
    digest = hashlib.sha256(msgspec.json.encode([*((use.path, use.operation) for use in uses), *receivers])).digest()
    if receivers:
        return (("uses", digest),), lambda _: True
    return (("uses", digest),), lambda data: hidden_decimal_use(msgspec.json.decode(data), declared, uses) is not None


def _describe(error: OSError) -> str:
    return f"{error.filename or 'a file'}: {error.strerror or error}"


def _not_cached(attempt: RunningAttempt, outcome: Outcome, reason: str) -> Outcome:
    """Report the reason in the step's log, and next to its status."""
    message = attempt.redact(f"not cached: {reason}".encode(errors="replace").decode())
    attempt.log.note(message)
    return replace(outcome, source=message) if outcome.status == "succeeded" else outcome


async def _paths_are_intact(function: PythonFunction | None, cached: CacheHit) -> bool:
    """Return whether each `Path` in a cached result still exists, and has not been written since."""
    from graft.worker.cache.file_references import FileReference
    from graft.worker.cache.function_inputs import returned_paths

    paths = [] if function is None else returned_paths(function, msgspec.json.decode(cached.value))

    def check() -> bool:
        files = (file for path in paths for file in (str(path), *FileReference(path, "output").files()))
        try:
            return all(os.stat(file).st_mtime_ns // 1_000_000 <= cached.created_at for file in files)
        except (OSError, ValueError):
            return False

    return not paths or await in_thread(check, AbandonFlag())


async def _look_up(attempt: RunningAttempt, key: KeyParts) -> CacheHit | None:
    """Look up a key on the member, which may be another process."""
    lookup = attempt.assignment.recall
    if lookup is None or attempt.resources.settings.is_isolated:  # its parent process has looked
        return None
    results: list[CacheHit | None] = []
    done = trio.Event()

    def on_result(cached: CacheHit | None) -> None:
        results.append(cached)
        done.set()

    lookup(key, on_result)
    await done.wait()
    hit = results[0]
    return hit if hit is None or attempt.payloads is None else await attempt.payloads.load_cached(hit)


async def _is_still_valid(attempt: RunningAttempt, data: bytes) -> bool:
    """Return whether a cached result still matches `returns` and the size limit, and its files still exist."""
    assignment = attempt.assignment
    value = msgspec.json.decode(data)
    if len(data) > assignment.max_result_bytes or (
        assignment.node.returns is not None and problems(assignment.node.returns, value)
    ):
        return False
    stored = [file for file in files_in(value) if is_stored(file)]
    if stored:
        return await attempt.files.has_all(stored)
    output = getattr(assignment.node.action, "output", "")
    if output != "file":
        return output != "files" or not value
    try:  # without a blob store, the file on disk must be unchanged
        return bool(await attempt.files.store_output(value["path"]) == value)
    except StepFailure:
        return False
