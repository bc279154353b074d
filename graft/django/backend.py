"""A backend for Django's tasks framework, on the background tasks of an app.

Each queue is one task of the app, which imports and calls the Django task that its params name. One per Django task
would not work: Django has no registry of them, a caller can choose any queue, and priorities must compare across tasks.
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import cache, cached_property
from typing import Any, Final

import msgspec
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils import timezone
from django.utils.module_loading import import_string

from graft.api.django_calls import DjangoCall
from graft.api.runs import RunView
from graft.apps import logger
from graft.django.app import App
from graft.django.frameworks import FRAMEWORKS, Framework, framework_of
from graft.django.task_errors import Failure, History, describe_exception
from graft.django.task_targets import check_call, describe_call, describe_mismatch, import_task
from graft.errors import GraftError, UnknownRun
from graft.ids import RUN_ID
from graft.sdk.arguments import GeneratedId
from graft.sdk.calls import session_at
from graft.sdk.database_drivers import adapt
from graft.sdk.outbox.payloads import decode_payload
from graft.sdk.outbox.table import find_row, recipient_at
from graft.sdk.simulations import is_simulated
from graft.sdk.waiters import BLOCKING, complete
from graft.statuses import FINAL
from graft.use_cases.connections.location import Location
from graft.usercode.calling_step import running_step
from graft.usercode.context import Context
from graft.usercode.forwarders import forwarder
from graft.usercode.start_warnings import call_site, called_from, warn_of_unfit_arguments

TASK_OPTIONS: Final = ("retry", "timeout", "retention")
MAX_ID_PREFIX: Final = 30  # Django promises ids of fewer than 64 characters.
UNREAD_ERRORS: Final = "The task of run %s will not see the errors of its earlier attempts: %s"


class Backend(FRAMEWORKS[0].base_backend):  # type: ignore[misc]
    """Runs the tasks of `django.tasks` and `django_tasks` on the workers of a `graft.django.App`.

    Example::

        TASKS = {"default": {"BACKEND": "graft.django.Backend", "OPTIONS": {"app": "mysite.jobs.app"}}}
    """

    runs_on_graft = True
    supports_async_task = True
    supports_defer = True
    supports_get_result = True
    supports_priority = True

    @cached_property
    def _framework(self) -> Framework:
        """The implementation that has created this instance."""
        owners = (framework for framework in FRAMEWORKS if self in framework.backends.all(initialized_only=True))
        return next(owners, FRAMEWORKS[0])

    @property
    def task_class(self) -> Any:
        return self._framework.base.Task

    @cached_property
    def app(self) -> App:
        """The app that the settings name. It is imported late, since packages declare tasks while Django is set up."""
        if unknown := sorted(self.options.keys() - {"app", *TASK_OPTIONS}):
            raise self._misconfigured(f"unknown option {unknown[0]!r}; the options are app, {', '.join(TASK_OPTIONS)}")
        if not self.queues:
            raise self._misconfigured("QUEUES must list every queue, because workers register them in advance")
        path = self.options.get("app")
        if not isinstance(path, str):
            raise self._misconfigured('name a `graft.django.App`, as in "OPTIONS": {"app": "mysite.jobs.app"}')
        try:
            app = import_string(path.replace(":", "."))
        except ImportError as error:
            raise self._misconfigured(f"cannot import the app {path}: {error}") from error
        if not isinstance(app, App):
            raise self._misconfigured(f"{path} is not a `graft.django.App`")
        return app

    @property
    def app_module(self) -> str:
        """The name of the module that has the app."""
        return str(self.options["app"]).replace(":", ".").rpartition(".")[0]

    def _misconfigured(self, problem: str) -> Any:
        return ImproperlyConfigured(f"TASKS[{self.alias!r}]: {problem}")

    def check(self, **_: object) -> list[Any]:
        """Return the problems of the settings, for `manage.py check`."""
        try:
            self.app  # noqa: B018 - it validates them
        except ImproperlyConfigured as error:
            return [checks.Error(str(error), id="graft.E001")]
        return []

    def declare_queues(self) -> dict[str, Any]:
        """Return the app's task for each queue, after declaring those that it lacks."""
        options = {name: self.options[name] for name in TASK_OPTIONS if name in self.options}
        return {
            queue: self.app._declare_once(run_django_task, self._task_name(queue), queue=queue, **options)
            for queue in sorted(self.queues)
        }

    def _task_name(self, queue: str) -> str:
        return _queue_task_name(self.alias, queue)

    def validate_task(self, task: Any) -> None:
        framework_of(task).base_backend.validate_task(self, task)

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Start a run, or inside `atomic` arrange for that, and return its `TaskResult`."""
        self.validate_task(task)
        framework = framework_of(task)
        try:
            import_task(task.module_path)
        except (ImportError, TypeError) as error:
            problem = f"workers could not import the task {task.module_path}: put `@task` above its `def`"
            raise framework.invalid_task(problem) from error
        due = task.run_after
        if due is not None and timezone.is_naive(due):
            due = timezone.make_aware(due, timezone.get_default_timezone())
        call = DjangoCall(
            backend=self.alias,
            queue=task.queue_name,
            priority=int(task.priority),
            run_after=None if due is None else due.timestamp(),
            enqueued_at=datetime.now(UTC).timestamp(),
            arguments=json.dumps(framework.normalize_json([args, kwargs])),
        )
        if mismatch := describe_mismatch(task, args, kwargs):
            if self.app.location.is_recording:
                raise TypeError(f"{task.module_path}(): {mismatch}")
            # Django's own backends accept such a call too.
            warn_of_unfit_arguments(task.module_path, mismatch)
        prefix = re.sub(r"\W", "", task.name, flags=re.ASCII).lstrip("_")[:MAX_ID_PREFIX] or "task"
        run_id = f"{prefix}-{secrets.token_hex(16)}"
        start = self.declare_queues()[call.queue].using(id=GeneratedId(run_id), priority=call.priority, delay=due)
        start.enqueue(task.module_path, msgspec.to_builtins(call))
        result = _ready_result(run_id, task, call)
        framework.signals.task_enqueued.send(type(self), task_result=result)
        return result

    async def aenqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Call `enqueue` in the ORM's thread, as Django does, but keep the call site for warnings."""
        site = call_site()

        def enqueue() -> Any:
            with called_from(site):
                return self.enqueue(task=task, args=args, kwargs=kwargs)

        return await sync_to_async(enqueue)()

    def get_result(self, result_id: str) -> Any:
        """Return the current `TaskResult` of a run. Raises TaskResultDoesNotExist, or ImportError without its task."""
        result_id = str(result_id)
        missing = self._framework.missing_result(result_id)
        if not RUN_ID.fullmatch(result_id):
            raise missing
        run = self._find_run(result_id)
        if run is None:
            if (params := self._find_in_outbox(result_id)) is not None:
                return _restore_result(result_id, **params)
            # The relay may have moved it between the two reads.
            run = self._find_run(result_id)
        if run is None:
            raise missing
        return _with_progress(_restore_result(result_id, **run.params), run, History(self.app.location, result_id))

    def _find_run(self, run_id: str) -> RunView | None:
        try:
            run = complete(session_at(self.app.location, BLOCKING, is_app=True).view(run_id))
        except UnknownRun:
            return None
        is_ours = run.app == self.app.name and run.name in map(self._task_name, self.queues)
        # An id may come from a URL, so an address such as `last` must not reveal another caller's result.
        return run if is_ours and run.run_id == run_id else None

    def _find_in_outbox(self, run_id: str) -> dict[str, Any] | None:
        """Return the params of a start that has yet to be relayed."""
        if not self.app._may_have_outbox_rows:
            return None
        driver = adapt(connections[self.app.outbox_database], is_async=False, async_hint="")
        row = find_row(driver, recipient_at(self.app.name, self.app.location), run_id)
        if row is None or row.flow not in map(self._task_name, self.queues):
            return None
        return decode_payload(row.payload).params


@forwarder(check_call, describe_call)
def run_django_task(ctx: Context, task: str, call: dict[str, Any]) -> str:
    """Call a task of Django's tasks framework, and return its result as JSON."""
    result = _restore_result(ctx.run_id, task, call)
    framework = framework_of(result.task)
    statuses = framework.base.TaskResultStatus
    backend = result.task.get_backend()
    sender = type(backend)
    earlier = _earlier_failures(backend.app.location, ctx.run_id)
    result = _with_errors(result, earlier or [])
    now = timezone.now()
    worker_ids = _worker_ids(ctx.attempt)
    result = replace(result, status=statuses.RUNNING, started_at=now, last_attempted_at=now, worker_ids=worker_ids)
    context = [framework.base.TaskContext(task_result=result)] if result.task.takes_context else []
    try:
        framework.signals.task_started.send(sender, task_result=result)
        returned = _encode_result(framework, result.task.call(*context, *result.args, **result.kwargs))
    except BaseException as error:
        raised = describe_exception(error, len(earlier or []))
        if earlier is not None:
            ctx.emit(msgspec.to_builtins(raised))
        result = _with_errors(result, [*(earlier or []), Failure(raised.exception_class_path, raised.traceback)])
        result = replace(result, status=statuses.FAILED, finished_at=timezone.now())
        framework.signals.task_finished.send_robust(sender, task_result=result)
        raise
    # A receiver's error must not fail, and so repeat, a task that has succeeded.
    result = _with_return_value(replace(result, finished_at=timezone.now()), returned)
    framework.signals.task_finished.send_robust(sender, task_result=result)
    return returned


def _encode_result(framework: Framework, value: object) -> str:
    """Return a task's result as JSON. If that is impossible, raise what Django does, and rule out a retry."""
    try:
        return json.dumps(framework.normalize_json(value))
    except TypeError, ValueError, RecursionError:
        if (step := running_step()) is not None:
            step.attempt.is_result_unstorable = True
        raise


def _earlier_failures(location: Location, run_id: str) -> list[Failure] | None:
    """Return the errors of the current step's earlier executions, or None if they cannot be read."""
    if is_simulated(location):
        return None
    step = running_step()
    if step is None or not step.is_repeat:
        return []
    try:
        return History(location, run_id).failures()
    except GraftError as error:
        # Failing here would use up an attempt without calling the task.
        logger.warning(UNREAD_ERRORS, run_id, error)
        return None


def _restore_result(run_id: str, task: str, call: dict[str, Any]) -> Any:
    """Return the `TaskResult` that `enqueue` has returned, given the params of its run."""
    stored = msgspec.convert(call, DjangoCall)
    try:
        imported = import_task(task)
    except (ImportError, TypeError) as error:
        # A result must have its task, and TaskResultDoesNotExist would hide a run that may yet continue.
        problem = f"this release cannot import the task `{task}`, which its `TaskResult` needs"
        raise ImportError(f"{problem}; use `graft.get_run({run_id!r})` to read or cancel the run") from error
    configured = imported.using(
        backend=stored.backend,
        queue_name=stored.queue,
        priority=stored.priority,
        run_after=None if stored.run_after is None else _datetime(stored.run_after),
    )
    return _ready_result(run_id, configured, stored)


@cache
def _queue_task_name(alias: str, queue: str) -> str:
    """Return an identifier that no other queue has, such as `django_default_mail`. Each enqueue needs all of them."""
    parts = (re.sub(r"[^A-Za-z0-9]", lambda match: f"__{ord(match[0]):x}", part) for part in (alias, queue))
    return "_".join(("django", *parts))


def _ready_result(run_id: str, task: Any, call: DjangoCall) -> Any:
    base = framework_of(task).base
    args, kwargs = json.loads(call.arguments)
    return base.TaskResult(
        task=task,
        id=run_id,
        backend=call.backend,
        args=args,
        kwargs=kwargs,
        status=base.TaskResultStatus.READY,
        enqueued_at=_datetime(call.enqueued_at),
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        worker_ids=[],
        errors=[],
    )


def _with_progress(result: Any, run: RunView, history: History) -> Any:
    """Add a run's attempts and its outcome to the result that it had when it was enqueued."""
    base = framework_of(result.task).base
    result = _with_errors(result, history.failures(run))
    if attempts := history.starts():
        result = replace(
            result,
            started_at=_datetime(attempts[0].at / 1000),
            last_attempted_at=_datetime(attempts[-1].at / 1000),
            worker_ids=_worker_ids(attempts[-1].attempt),
        )
    if run.status not in FINAL or run.ended_at is None:
        is_running = any(step.status == "running" for step in run.steps)
        return replace(result, status=base.TaskResultStatus.RUNNING) if is_running else result
    result = replace(result, finished_at=_datetime(run.ended_at / 1000))
    if run.status == "succeeded":
        (returned,) = run.outputs.values()
        return _with_return_value(result, returned)
    return replace(result, status=base.TaskResultStatus.FAILED)


def _with_errors(result: Any, failures: Sequence[Failure]) -> Any:
    base = framework_of(result.task).base
    return replace(result, errors=[base.TaskError(**failure._asdict()) for failure in failures])


def _with_return_value(result: Any, returned: str) -> Any:
    result = replace(result, status=framework_of(result.task).base.TaskResultStatus.SUCCESSFUL)
    object.__setattr__(result, "_return_value", json.loads(returned))
    return result


def _worker_ids(attempts: int) -> list[str]:
    """Return one entry per attempt, which is how Django counts them. A run's history does not name its workers."""
    return ["graft"] * attempts


def _datetime(unix_seconds: float) -> datetime:
    time = datetime.fromtimestamp(unix_seconds, UTC)
    return time if settings.USE_TZ else time.astimezone(timezone.get_default_timezone()).replace(tzinfo=None)
