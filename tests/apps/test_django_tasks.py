"""Background tasks in Django: discovery, transactions and the backend of its tasks framework."""

import json
from importlib.util import find_spec

import pytest

from tests.support.postgresql import postgresql  # noqa: F401

pytestmark = pytest.mark.slow

SETTINGS = """
    import json, os

    SECRET_KEY = "test"
    INSTALLED_APPS = ["graft.django", "mail"]
    SQLITE = {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": {"timeout": 600}}
    DATABASES = {"default": SQLITE | {"NAME": "main.db"}, "other": SQLITE | {"NAME": "other.db"}}
    RETRY = {"attempts": 2, "initial": "1ms"}
    TASKS = {
        "default": {"BACKEND": "graft.django.Backend", "QUEUES": ["default", "e-mail"], "OPTIONS": {"app": "jobs.app"}},
        "retried": {"BACKEND": "graft.django.Backend", "OPTIONS": {"app": "jobs.app", "retry": RETRY}},
    }
    globals().update(json.loads(os.environ["OVERRIDES"]))
"""
JOBS = """
    import graft.django
    from django.conf import settings

    app = graft.django.App("site", **{"discover": True, "outbox": True} | getattr(settings, "APP", {}))
"""
TASKS = """
    from django.db import transaction
    from jobs import app

    @app.task
    def echo(value):
        return value

    @app.task
    def forward(value):
        with transaction.atomic():
            echo.using(id="forwarded", delay="1h").enqueue(value)
"""
# Nothing discovers this module, so workers import it on demand.
PORTABLE = """
    from importlib import import_module
    from django.conf import settings

    framework = import_module(getattr(settings, "FRAMEWORK", "django_tasks"))

    class Bounced(Exception):
        pass

    @framework.task
    def pair(first, ctx=None):
        return first, ctx

    @framework.task
    async def bounce():
        raise Bounced("no such user")

    @framework.task(takes_context=True, backend="retried")
    def flaky(context):
        if context.attempt == 1:
            raise Bounced
        return flaky.get_result(context.task_result.id).status

    @framework.task
    def note(text):
        with open("notes", "a") as file:
            file.write(text)

    @framework.task
    def parent_span():
        from opentelemetry.trace import get_current_span

        return f"{get_current_span().get_span_context().span_id:x}"

    def plain():
        pass
"""
TESTS = """
    import trio
    from contextlib import contextmanager
    from datetime import timedelta
    from pathlib import Path
    from asgiref.sync import async_to_sync
    from django.core.exceptions import ImproperlyConfigured
    from django.db import connections, transaction
    from django.test import TestCase, TransactionTestCase
    from django.utils import timezone

    import graft
    from graft.api.run_query import RunQuery, comparison
    from graft.client import Client
    from graft.errors import InvalidParams, UnknownRun, UsageError
    from graft.storage.owner_socket import short_path
    from jobs import app
    from mail.portable import Bounced, bounce, flaky, framework, pair, parent_span, plain
    from mail.tasks import echo, forward

    calls = {}

    @app.around_step
    @contextmanager
    def record_call(ctx):
        yield
        calls[ctx.run_id] = (ctx.function_name, ctx.args, ctx.kwargs, ctx.result)

    def runs_in_queue(queue):
        async def find():
            with short_path(Path(app.location.data)) as path:
                async with Client(f"unix:{path}") as client:
                    return await client.find_page(RunQuery(where=comparison("queue", "==", queue)), 100)

        return [run.run_id for run in trio.run(find).runs]

    def finished(result):
        list(graft.get_run(result.id).events(follow=True))
        result.refresh()
        return result

    class Committing(TransactionTestCase):
        databases = "__all__"

        @classmethod
        def setUpClass(cls):
            super().setUpClass()
            cls.enterClassContext(app.testing())

        def test_a_task_continues_the_trace_of_the_call(self):
            from opentelemetry.sdk.trace import TracerProvider

            with transaction.atomic(), TracerProvider().get_tracer("site").start_as_current_span("view") as view:
                result = parent_span.enqueue()
            self.assertEqual(finished(result).return_value, f"{view.context.span_id:x}")

        def test_a_run_starts_on_commit_with_the_arguments_of_the_call(self):
            value = [1]
            with transaction.atomic():
                run = echo.enqueue(value)
                aliased = echo.using(alias="latest").enqueue(2)
                shared = [echo.using(coalesce="a", delay="1h").enqueue(3) for _ in range(2)]
                self.assertEqual([handle.created for handle in (run, *shared)], [None] * 3)
                value.append(2)
                self.assertRaisesRegex(UsageError, "only when that commits", run.result)
                self.assertRaises(UnknownRun, graft.get_run, run.id)
            self.assertEqual(run.result(), [1])
            self.assertEqual([handle.status() for handle in shared], ["queued"] * 2)
            self.assertEqual([handle.created for handle in (run, *shared)], [True, True, False])
            self.assertEqual(graft.get_run(aliased.id).result(), 2)

        def test_a_start_in_a_transaction_keeps_its_queue(self):
            for alias in connections:
                with transaction.atomic(alias):
                    run = echo.using(queue="slow").enqueue(1)
                    self.assertRaisesRegex(UsageError, "queue", echo.using(queue="a b").enqueue, 1)
                run.result()
                self.assertIn(run.id, runs_in_queue("slow"))

        def test_around_step_sees_the_django_task(self):
            result = finished(pair.enqueue("first", ctx=2))
            self.assertEqual(calls[result.id], ("mail.portable.pair", ("first",), {"ctx": 2}, ["first", 2]))

        def test_a_savepoint_that_rolls_back_starts_nothing(self):
            async def enqueue():
                return await echo.aenqueue(1)

            for alias in connections:
                with transaction.atomic(alias), transaction.atomic(alias):
                    runs = [echo.enqueue(1), async_to_sync(enqueue)(), pair.enqueue(1)]
                    transaction.set_rollback(True, alias)
                for run in runs:
                    self.assertRaises(UnknownRun, graft.get_run, run.id)

        def test_bad_input_raises_before_the_commit(self):
            with transaction.atomic():
                self.assertRaises(InvalidParams, echo.enqueue, lambda: 1)
                self.assertRaises(UsageError, lambda: echo.using(priority=999).enqueue(1))
                self.assertRaises(UsageError, echo.using(connection=connections["other"]).enqueue, 1)
                self.assertRaises(TypeError, pair.enqueue, timezone.now())
                self.assertRaisesRegex(Exception, "could not import", framework.task(plain).enqueue)

        def test_results(self):
            for value in (None, {"$graft": [1.0]}, "long" * 100_000):
                result = finished(pair.using(queue_name="e-mail", priority=5).enqueue(value, ctx=2))
                self.assertEqual(result.return_value, [value, 2])
                found = pair.get_result(result.id)
                self.assertIsInstance(found, framework.TaskResult)
                self.assertEqual(found, result)
                self.assertEqual(found.attempts, 1)
                self.assertLessEqual(found.started_at, found.finished_at)

        def test_other_ids_have_no_result(self):
            other = echo.enqueue(1)
            pair.enqueue(1)
            for id in ("missing", "", "last", "a/b", other.id):
                self.assertRaises(framework.exceptions.TaskResultDoesNotExist, pair.get_result, id)

        def test_a_failure_and_its_signals(self):
            statuses = []

            def record(task_result, **_):
                if task_result.task.name == "bounce":
                    statuses.append(task_result.status)

            for name in ("task_enqueued", "task_started", "task_finished"):
                getattr(framework.signals, name).connect(record)
            (error,) = finished(async_to_sync(bounce.aenqueue)()).errors
            self.assertIs(error.exception_class, Bounced)
            self.assertIn("no such user", error.traceback)
            self.assertCountEqual(statuses, ["READY", "RUNNING", "FAILED"])

        def test_retries_and_the_context(self):
            result = finished(flaky.enqueue())
            self.assertEqual((result.return_value, result.attempts), ("RUNNING", 2))

        def test_run_after_and_cancellation(self):
            for use_tz in (True, False):
                with self.settings(USE_TZ=use_tz):
                    result = pair.using(run_after=timezone.now() + timedelta(hours=1)).enqueue(1)
                    self.assertEqual(graft.get_run(result.id).status(), "queued")
                    self.assertEqual(pair.get_result(result.id), result)
                    graft.get_run(result.id).cancel()
                    self.assertIs(finished(result).errors[0].exception_class, graft.RunFailed)

        def test_invalid_settings(self):
            for params, problem in [
                ({}, "name a"),
                ({"QUEUES": []}, "every queue"),
                ({"OPTIONS": {"ap": 1}}, "unknown option"),
                ({"OPTIONS": {"app": "jobs.ap"}}, "cannot import"),
                ({"OPTIONS": {"app": "jobs.settings"}}, "is not a"),
            ]:
                (error,) = graft.django.Backend("default", params).check()
                self.assertIn(problem, error.msg)
            self.assertRaises(UsageError, graft.django.App, "site", discover="tasks")
            self.assertRaises(UsageError, graft.django.App, "site", outbox=print)

    class Eager(TransactionTestCase):
        def test_a_start_settles_on_commit(self):
            with app.testing(eager=True):
                with transaction.atomic():
                    forward.enqueue(1)
                    self.assertEqual(app.runs(), [])
                self.assertEqual([run.status for run in app.runs()], ["succeeded"] * 2)

    class InTransaction(TestCase):
        def test_only_the_blocks_of_the_tested_code_defer_a_start(self):
            with app.testing():
                self.assertEqual(echo.enqueue(1).result(), 1)
                with self.captureOnCommitCallbacks(execute=True), transaction.atomic():
                    run = echo.enqueue(2)
                self.assertEqual(run.result(), 2)

        def test_cancelling_by_id_finds_a_start_in_the_outbox(self):
            with app.testing():
                with transaction.atomic():
                    run_id = echo.using(delay="1h").enqueue(1).id
                    self.assertRaisesRegex(UsageError, "only when that commits", app.cancel, run_id, missing_ok=True)
                async_to_sync(app.acancel)(run_id, missing_ok=True)
                app.cancel("unknown", missing_ok=True)
                self.assertEqual([run.status for run in app.runs()], ["cancelled"])

        def test_settling_relays_the_outbox_through_the_test_connection(self):
            with app.testing():
                with transaction.atomic():
                    echo.enqueue("rolled back")
                    transaction.set_rollback(True)
                with transaction.atomic():
                    forward.enqueue(1)
                    result = pair.enqueue(2)
                    self.assertEqual(app.runs(), [])
                self.assertEqual(pair.get_result(result.id).status, "READY")
                app.settle()
                self.assertEqual([run.status for run in app.runs()], ["succeeded", "succeeded", "queued"])
                async_to_sync(app.aadvance)("1h")
                self.assertEqual(graft.get_run("forwarded").status(), "succeeded")

        def test_an_eager_start_needs_no_commit(self):
            with app.testing(eager=True), transaction.atomic():
                forward.enqueue(1)
                self.assertEqual([run.status for run in app.runs()], ["succeeded"] * 2)

        def test_no_real_run_starts(self):
            self.assertRaisesRegex(UsageError, "has not started", echo.enqueue(1).status)
"""
SET_UP = """
        import os, django, graft
        django.setup()
        from django.core.management import call_command
        from django.db import transaction
        from jobs import app
"""


@pytest.fixture
def site(project):
    project.write("conf.py", SETTINGS)
    project.write("jobs.py", JOBS)
    project.write("mail/__init__.py", "")
    project.write("mail/tasks.py", TASKS)
    project.write("mail/portable.py", PORTABLE)
    return project


def variables(**settings):
    return {"DJANGO_SETTINGS_MODULE": "conf", "OVERRIDES": json.dumps(settings)}


@pytest.mark.parametrize("framework", ["django_tasks", "django.tasks"])
def test_transactions_and_the_backend_under_the_test_runner(site, framework):
    if not find_spec(framework):
        pytest.skip("needs Django 6")
    site.write("mail/tests.py", TESTS)
    report = site.python(SET_UP + "        call_command('test')", **variables(FRAMEWORK=framework)).stderr
    assert "Ran 18 tests" in report
    assert not site.data.exists()


@pytest.mark.release
@pytest.mark.parametrize("vendor", ["sqlite", pytest.param("postgresql", marks=pytest.mark.release)])
def test_a_worker_discovers_and_runs_what_a_dead_caller_has_committed(site, vendor, request):
    settings = variables()
    if vendor == "postgresql":
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "graft", "PORT": 5432}
        settings = variables(DATABASES={"default": database | {"HOST": request.getfixturevalue("postgresql")}})
    caller = """
        release = app.release
        from mail.portable import pair
        from mail.tasks import echo

        call_command("migrate", verbosity=0)
        with transaction.atomic():
            echo.using(id="rolled-back").enqueue(1)
            transaction.set_rollback(True)
        with transaction.atomic():
            transaction.on_commit(lambda: os._exit(0))
            echo.using(id="committed").enqueue(2)
            result = pair.enqueue("long" * 100_000)
            assert pair.get_result(result.id) == result
            print(release, result.id, flush=True)
    """
    release, result_id = site.python(SET_UP + caller, **settings).stdout.split()

    assert release in site.worker("jobs:app", **settings).err
    reader = f"""
        from asgiref.sync import async_to_sync
        from mail.portable import pair
        from mail.tasks import echo

        async def enqueue():
            return await echo.aenqueue(3)

        with transaction.atomic():
            run = async_to_sync(enqueue)()
        assert async_to_sync(run.result)() == 3
        app.relay_outbox(django.db.connection)
        assert graft.get_run("committed").result() == 2
        graft.get_run({result_id!r}).result()
        assert pair.get_result({result_id!r}).return_value == ["long" * 100_000, None]
    """
    site.python(SET_UP + reader, **settings)
    assert "rolled-back" not in site.graft("runs", "--json")[1]


@pytest.mark.release
@pytest.mark.parametrize("options", [(), ("--processes", "1")])
def test_queues_and_priorities_without_an_outbox(site, options):
    settings = variables(APP={"outbox": False, "max_steps": 1})
    caller = """
        from mail.portable import note

        mail = note.using(queue_name="e-mail")
        with transaction.atomic():
            with transaction.atomic("other"):
                mail.enqueue("rolled back")
            transaction.set_rollback(True)
        with transaction.atomic(), transaction.atomic("other"):
            note.enqueue("another queue")
            print(mail.using(priority=-100).enqueue("low").id)
            mail.using(priority=100).enqueue("high ")
    """
    last = site.python(SET_UP + caller, **settings).stdout.strip()
    site.worker("jobs:app", "--queue", "e-mail", *options, **settings)
    site.python(f"import graft; graft.get_run({last!r}).result()")
    assert site.read("notes") == "high low"


@pytest.mark.release
def test_commands_report_what_discovery_finds(site):
    code, out, err = site.graft("check", "jobs:app", **variables())
    assert code == 0, err
    assert "echo" in out + err
    assert site.graft("check", "jobs:app", **variables(TASKS=["a setting of the project"]))[0] == 0
    backend = {"BACKEND": "graft.django.Backend", "OPTIONS": {"app": "jobs.app", "retry": 2}}
    assert "TASKS['default']: `retry`" in site.graft("worker", "jobs:app", **variables(TASKS={"default": backend}))[2]
    site.write("mail/flows.py", "import missing_package")
    for command in ("check", "worker"):
        code, out, err = site.graft(command, "jobs:app", **variables())
        assert code != 0
        assert "could not import mail.flows" in out + err
        assert "Traceback" not in err
