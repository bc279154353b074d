"""Encoding of a Python step's typed results, and decoding of its arguments. Both block, so they run in threads."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
import trio

from graft.errors import StorageError
from graft.plan.actions import PythonAction
from graft.plan.defaults import with_changed_fields
from graft.plan.python_types import is_zoned
from graft.plan.tags import has_tags, view
from graft.plan.task_runs import takes_all_params
from graft.plan.validators import is_validator
from graft.usercode.by_value.files import is_by_value
from graft.usercode.by_value.run_copies import copy_for_run
from graft.usercode.importer import import_module
from graft.usercode.losses import Loss
from graft.values import CodecError, Decoder, Encoder, needs_tags
from graft.values.classes import has_finder
from graft.values.defaults import result_marks
from graft.values.encoding import JSON_SCALARS, Substitute, exact_value
from graft.values.hints import Hinter, is_json, is_lossy
from graft.values.params import mark_param
from graft.values.run_time_classes import RunTimeClasses
from graft.worker.failures import StepFailure, UnstorableResult
from graft.worker.files.artifacts import storage_failure
from graft.worker.logs.redaction import is_too_short
from graft.worker.results import StoredValue, encode_result

if TYPE_CHECKING:
    from graft.worker.attempt import RunningAttempt
    from graft.worker.resources import WorkerResources

MIN_PATTERN_BYTES: Final = 8  # shorter encodings of a secret occur by chance in binary data
MAX_PATHS: Final = 5  # in a warning
RESULT: Final = "the result"


async def encode_typed(
    attempt: RunningAttempt, value: Any, subject: str = RESULT, losses: Iterable[tuple[str, Loss]] = ()
) -> Any:
    """Return a `StoredValue`, or `value` itself if it is JSON. Raises StepFailure.

    `losses` are the parts that need a type hint, with their receivers.
    """
    assignment = attempt.assignment
    pickle = getattr(assignment.node.action, "pickle", False)
    if value is None or value is False or (not pickle and is_json(value)):
        return value
    if not (pickle or needs_tags(value)):
        form = msgspec.json.decode(encode_result(value, None, sys.maxsize))
        return StoredValue(_with_hints(attempt, form, value, subject, losses))
    mapped = assignment.dataflow.mapped
    encoder = make_encoder(attempt, pickle=pickle)
    try:
        stored = await _in_thread(attempt, lambda: encoder.list_items(encoder.encode(value), mapped))
    except CodecError as error:
        raise UnstorableResult("output_schema", f"{subject}{error.path} {error.message}", error.hint or "") from None
    except StorageError as error:
        raise storage_failure(assignment.node, error) from None
    if assignment.is_check and ((verdict := view(stored, bool)) is False or verdict is None):  # as from `mask.any()`
        return verdict
    if encoder.is_exact:
        if isinstance(action := assignment.node.action, PythonAction) and is_validator(assignment.node.name):
            (submitted,) = attempt.evaluate(action.with_).values()
            stored = await _in_thread(attempt, partial(mark_param, stored, value, submitted))
        return StoredValue(stored, is_exact=True)
    return StoredValue(_with_hints(attempt, stored, value, subject, losses))


def _with_hints(
    attempt: RunningAttempt, form: Any, value: Any, subject: str, losses: Iterable[tuple[str, Loss]]
) -> Any:
    """Add type hints to the JSON form of `value`, and report what a receiver loses all the same."""
    losses = list(losses)
    classes = {type(loss.value) for _, loss in losses if not (loss.is_untyped or is_lossy(loss.value))}
    assignment = attempt.assignment
    # The dataflow describes neither a state update, nor what another flow does with a cached result.
    is_whole = subject == RESULT and assignment.node.cache is None and assignment.dataflow.is_passed_whole
    hinter = Hinter(classes, marks_changes=assignment.app is not None and not is_whole)
    stored = hinter.add(form, value)
    warnings = []
    for receiver, loss in losses:
        failure = hinter.failures.get(id(loss.value))
        if not receiver or not (loss.is_untyped or failure):  # It has no receiver to name, or a hint restores it.
            continue
        if failure is None or loss.is_untyped:
            problem = f"{loss.describe()}, but {receiver} receives its JSON form"
            advice = "declare its type in the annotation of that parameter"
        else:
            problem = f"{failure.message}, so {receiver} receives its JSON form"
            advice = "convert it before returning it"
            if is_zoned(loss.value):
                raise UnstorableResult("output_schema", f"{subject}{loss.path} {failure.message}")
        warnings.append((loss.path, f"{subject}{loss.path} {problem}; {advice}"))
    if warnings:  # One warning stands for all, since every item of a list may have the same loss.
        first, text = warnings[0]
        others = list(dict.fromkeys(f"`{path}`" for path, _ in warnings if path and path != first))
        more = ", …" * (len(others) > MAX_PATHS)
        warn_once(attempt, f"{text} (likewise {', '.join(others[:MAX_PATHS])}{more})" if others else text)
    has_one_mark = assignment.app is not None and (is_whole or is_validator(assignment.node.name))
    if has_one_mark and (changed := result_marks(value)):
        return with_changed_fields(stored, changed)
    return stored


def warn_once(attempt: RunningAttempt, text: str, subject: str = "") -> None:
    """Report a warning, unless this process has reported one on `subject`, or else the step's node, in this run."""
    subject = subject or attempt.assignment.node.name
    if next(_first_warning(attempt.assignment.run_id, subject), False):
        attempt.warn(text)


@lru_cache(maxsize=1024)
def _first_warning(run_id: str, subject: str) -> Iterator[bool]:
    return iter([True])


def _secret_patterns(attempt: RunningAttempt) -> list[bytes]:
    if not (redactor := attempt.redactor):
        return []
    secrets = [secret.strip() for secret in redactor.secrets if not is_too_short(secret)]
    encodings = ("utf-8", "utf-32-le")  # numpy's strings are UTF-32
    verbatim = {secret.encode(encoding, "surrogatepass") for secret in secrets for encoding in encodings}
    return sorted(verbatim.union(pattern for pattern in redactor.patterns if len(pattern) >= MIN_PATTERN_BYTES))


async def with_decoder[T](attempt: RunningAttempt, inputs: Any, use: Callable[[Any], T]) -> T:
    """Call `use` with a decoder, or with None if `inputs` have no tags. Raises StepFailure."""
    if not has_tags(inputs):
        return use(None)
    action = attempt.assignment.node.action
    # A flow has written the arguments of its call, but anybody who may start a run has written its params.
    is_call = getattr(action, "role", "") == "call" and not takes_all_params(action)
    decoder = make_decoder(attempt, pickle=is_call or attempt.assignment.dataflow.allows_pickle)
    try:
        return await _in_thread(attempt, lambda: use(decoder))
    except CodecError as error:
        raise StepFailure("python.TypeError", error.message, error.hint or "") from None


def make_decoder(attempt: RunningAttempt, *, pickle: bool) -> Decoder:
    """Return a decoder for use in a thread."""
    assignment = attempt.assignment
    resources = attempt.resources
    modules: dict[str, Any] = {}

    # Most decoders import nothing, and `functools.cache` would cost more to set up than all the rest.
    def importer(name: str) -> Any:
        if name not in modules:
            modules[name] = _import(resources, assignment.base, name)
        return modules[name]

    decoder = Decoder(attempt.payloads, pickle=pickle, importer=importer)
    decoder.can_import = lambda name: _is_local(assignment.base, name) or has_finder(name)
    decoder.task_classes = lambda target: copy_for_run(target, assignment.base, assignment.run_id).classes
    if is_by_value(own := getattr(assignment.node.action, "target", "")):
        decoder.prefer(decoder.task_classes(own))
    return decoder


def make_encoder(attempt: RunningAttempt, *, pickle: bool) -> Encoder:
    is_app = attempt.assignment.app is not None
    return Encoder(attempt.payloads, pickle=pickle, secrets=_secret_patterns(attempt), marks_defaults=is_app)


def encode_argument(
    attempt: RunningAttempt,
    value: Any,
    history_version: int,
    classes: RunTimeClasses,
    substitute: Substitute | None,
    *,
    pickle: bool,
) -> Any:
    """Return the stored form of an argument that an async flow passes to a step. Raises CodecError."""
    if type(value) in JSON_SCALARS:
        return value
    encoder = make_encoder(attempt, pickle=pickle)
    encoder.history_version = history_version
    encoder.converts_containers = True
    encoder.substitute = substitute or encoder.substitute
    stored = exact_value(value, lambda: encoder)
    for cls in encoder.run_time_classes:
        classes.prefer(cls)
    _report_warnings(attempt, encoder)
    return stored


def _report_warnings(attempt: RunningAttempt, encoder: Encoder) -> None:
    for text in encoder.warnings:
        warn_once(attempt, text, subject=text)


async def encode_exact(attempt: RunningAttempt, value: Any, *, pickle: bool) -> Any:
    """Return a result for an async flow, or of one, as a `StoredValue` or as JSON. Raises StepFailure."""
    if is_json(value):
        return value
    encoder = make_encoder(attempt, pickle=pickle)
    encoder.converts_containers = True
    try:
        stored = await _in_thread(attempt, partial(exact_value, value, lambda: encoder))
    except CodecError as error:
        raise UnstorableResult("output_schema", f"the result{error.path} {error.message}", error.hint or "") from None
    except StorageError as error:
        raise storage_failure(attempt.assignment.node, error) from None
    _report_warnings(attempt, encoder)
    return StoredValue(stored)


def _is_local(base: Path, module: str) -> bool:
    """Return whether a module is in a flow's directory."""
    top = module.partition(".")[0]
    return (base / top).is_dir() or (base / f"{top}.py").is_file()


def _import(resources: WorkerResources, base: Path, name: str) -> Any:
    """Import a module from a decoding thread. Switching between flows' directories is left to the event loop."""
    if resources.code.app_code is not None:
        return importlib.import_module(name)
    top = name.partition(".")[0]
    loaded = getattr(sys.modules.get(name), "__file__", None)
    if not _is_local(base, name) or (loaded and loaded.startswith(str(base.resolve() / top))):
        return importlib.import_module(name)
    if resources.is_inline:
        return import_module(name, name, base)
    return trio.from_thread.run_sync(import_module, name, name, base, trio_token=resources.trio_token)


async def _in_thread[T](attempt: RunningAttempt, function: Callable[[], T]) -> T:
    if attempt.resources.is_inline:
        return function()
    if attempt.heartbeat is not None:  # the step's code is not running, so it cannot send any
        attempt.heartbeat.pause()
    return await trio.to_thread.run_sync(function, abandon_on_cancel=True)
