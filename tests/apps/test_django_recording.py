"""`app.testing(record=True)` under Django's test runner: transactions, the outbox and the tasks framework."""

from importlib.util import find_spec

import pytest

SETTINGS = """
    SECRET_KEY = "test"
    INSTALLED_APPS = ["graft.django", "mail"]
    SQLITE = {"ENGINE": "django.db.backends.sqlite3"}
    DATABASES = {"default": SQLITE | {"NAME": "main.db"}, "other": SQLITE | {"NAME": "other.db"}}
    TASKS = {
        "default": {"BACKEND": "graft.django.Backend", "QUEUES": ["default", "bulk"], "OPTIONS": {"app": "jobs.app"}}
    }
"""
JOBS = """
    import os
    import graft.django

    app = graft.django.App("site", discover=True, outbox=os.environ["OUTBOX"] == "True")
"""
TASKS = """
    import os
    from importlib import import_module
    from jobs import app

    @app.task
    def echo(value):
        os._exit(1)

    @import_module(os.environ["FRAMEWORK"]).task(takes_context=True)
    def send(context, user_id, subject="", *rest, **further):
        os._exit(1)
"""
TESTS = """
    from contextlib import suppress
    from datetime import timedelta
    from asgiref.sync import async_to_sync
    from django.db import transaction
    from django.test import SimpleTestCase, TestCase, TransactionTestCase
    from django.utils import timezone

    from graft.errors import IncompleteBatch, InvalidParams, UsageError
    from graft.testing import EnqueuedCall
    from jobs import app
    from mail.tasks import echo, send

    def values():
        return [next(iter(call.params.values())) for call in app.enqueued()]

    async def enqueue_batch(value):
        await echo.aenqueue_many([echo.prepare(value)])

    class InTransactions:
        databases = "__all__"

        def setUp(self):
            self.enterContext(app.testing(record=True))

        def test_only_what_commits_is_listed(self):
            for alias in ("default", "other"):
                before = values()
                with transaction.atomic(alias):
                    echo.enqueue("rolled back")
                    send.enqueue("rolled back")
                    transaction.set_rollback(True, alias)
                value = [1]
                with transaction.atomic(alias):
                    run = echo.enqueue(value)
                    value.append(2)
                    with suppress(KeyError), transaction.atomic(alias):
                        echo.enqueue("in a savepoint")
                        raise KeyError
                    send.enqueue(2)
                    self.assertRaises(InvalidParams, echo.enqueue, lambda: 1)
                    self.assertRaisesRegex(UsageError, "needs an engine", run.result)
                    self.assertEqual(values(), before)
                self.assertEqual(values(), [*before, [1], 2])
                self.assertEqual(app.enqueued()[-2].run_id, run.id)

        def test_a_batch_follows_its_transaction(self):
            for alias in ("default", "other"):
                before = values()
                with transaction.atomic(alias):
                    echo.enqueue_many([echo.prepare("rolled back")])
                    transaction.set_rollback(True, alias)
                value = [1]
                with transaction.atomic(alias):
                    runs = echo.enqueue_many([echo.prepare(value), echo.using(id=alias).prepare(2)])
                    value.append(2)
                    with self.assertRaisesRegex(InvalidParams, r"calls.1.: "):
                        echo.enqueue_many([echo.prepare(3), echo.prepare(lambda: 1)])
                    async_to_sync(enqueue_batch)(4)
                    self.assertEqual(values(), before)
                self.assertEqual(values(), [*before, [1], 2, 4])
                self.assertEqual([call.run_id for call in app.enqueued()[-3:-1]], [run.id for run in runs])

        def test_a_batch_is_withdrawn_with_a_block_of_another_database(self):
            with transaction.atomic():
                with transaction.atomic("other"):
                    echo.enqueue_many(map(echo.prepare, [1, 2]))
                    transaction.set_rollback(True, "other")
                echo.enqueue_many([echo.prepare(3)])
            self.assertEqual(values(), [3])

        def test_a_call_keeps_its_options(self):
            with transaction.atomic():
                echo.using(id="a", delay="1h", queue="bulk").enqueue(1)
            expected = EnqueuedCall("echo", {"value": 1}, "a", queue="bulk", delay=timedelta(hours=1))
            self.assertEqual(app.enqueued(), [expected])

        def test_async_code_joins_the_transaction(self):
            async def enqueue(value):
                await echo.aenqueue(value)
                await send.aenqueue(value)

            for value in (1, 2):
                with transaction.atomic():
                    async_to_sync(enqueue)(value)
                    transaction.set_rollback(value == 1)
            self.assertEqual(len(async_to_sync(app.aenqueued)()), 2)
            self.assertEqual(values(), [2, 2])

    class Committing(InTransactions, TransactionTestCase):
        def test_a_commit_reports_an_incomplete_batch(self):
            with self.assertRaises(IncompleteBatch) as raised, transaction.atomic("other"):
                runs = echo.enqueue_many(map(echo.using(id="same").prepare, [1, 2]))
            self.assertEqual((list(raised.exception.accepted), list(raised.exception.refused)), ([0], [1]))
            self.assertEqual([run.created for run in runs], [True, None])

        def test_a_failed_start_reports_the_starts_that_django_skips(self):
            with self.assertRaises(IncompleteBatch) as raised, transaction.atomic("other"):
                earlier = echo.enqueue(0)
                runs = echo.enqueue_many(map(echo.using(id="same").prepare, [1, 2]))
                later = echo.enqueue(3)
                with suppress(KeyError), transaction.atomic("other"):
                    rolled_back = echo.enqueue(4)
                    raise KeyError
            self.assertEqual(values(), [0, 1])
            self.assertRegex(raised.exception.hint, f"skipped 1 later start .*{later.id}")
            self.assertNotIn(rolled_back.id, str(raised.exception))
            self.assertNotIn(earlier.id, str(raised.exception))
            self.assertRaisesRegex(UsageError, "was refused.*already has", runs[1].status)
            self.assertRaisesRegex(UsageError, "will not start.*skipped", later.status)

        def test_any_failed_callback_reports_the_starts_that_django_skips(self):
            with self.assertRaises(ZeroDivisionError) as raised, transaction.atomic("other"):
                transaction.on_commit(lambda: 1 / 0, "other")
                later = echo.enqueue(1)
            self.assertIn(later.id, raised.exception.__notes__[0])
            with self.assertRaises(UsageError), transaction.atomic("other"):
                runs = [echo.using(id="same").enqueue(value) for value in (1, 2)]
            self.assertRaisesRegex(UsageError, "failed after the commit.*already has", runs[1].status)

    class RolledBack(InTransactions, TestCase):
        def test_captured_callbacks_list_a_call_once(self):
            with self.captureOnCommitCallbacks(execute=True):
                with transaction.atomic():
                    echo.enqueue(1)
                self.assertEqual(values(), [1])
                transaction.on_commit(lambda: echo.enqueue(2))
            self.assertEqual(values(), [1, 2])

    class Blocks(TestCase):
        databases = "__all__"

        def test_a_start_does_not_outlive_its_block(self):
            with self.captureOnCommitCallbacks(using="other") as callbacks:
                with app.testing(record=True), transaction.atomic("other"):
                    echo.enqueue(1)
            with app.testing(record=True):
                self.assertEqual(values(), [])
            self.assertRaisesRegex(UsageError, "has ended", callbacks[0])

        async def test_an_async_test(self):
            async with app.testing(record=True):
                await echo.aenqueue(1)
                self.assertEqual(len(await app.aenqueued()), 1)

    class WithoutDatabase(SimpleTestCase):
        def test_a_django_task_is_listed_by_its_path_and_parameters(self):
            due = timezone.now().replace(microsecond=0) + timedelta(days=1)
            with app.testing(record=True):
                result = send.using(queue_name="bulk", priority=5, run_after=due).enqueue(7, "Hi", 8, to="ann")
                send.enqueue(user_id=7)
                self.assertRaisesRegex(TypeError, "mail.tasks.send.*user_id", send.enqueue, usr_id=7)
                self.assertRaisesRegex(UsageError, "needs an engine", app.cancel, result.id, missing_ok=True)
                self.assertRaises(TypeError, send.enqueue, object())
                self.assertRaisesRegex(UsageError, "needs an engine", result.refresh)
                first, second = app.enqueued()
            params = {"user_id": 7, "subject": "Hi", "star_args": [8], "star_kwargs": {"to": "ann"}}
            expected = EnqueuedCall("mail.tasks.send", params, result.id, queue="bulk", priority=5, delay=due)
            self.assertEqual(first, expected)
            self.assertEqual((second.params, second.queue), ({"user_id": 7}, "default"))
"""
RUNNER = """
    import django
    from django.core.management import call_command

    django.setup()
    call_command("test")
"""


@pytest.mark.parametrize("outbox", [False, True])
def test_recording_under_the_test_runner(project, outbox):
    project.write("conf.py", SETTINGS)
    project.write("jobs.py", JOBS)
    project.write("mail/__init__.py", "")
    project.write("mail/tasks.py", TASKS)
    project.write("mail/tests.py", TESTS)
    framework = "django.tasks" if find_spec("django.tasks") else "django_tasks"
    report = project.python(RUNNER, DJANGO_SETTINGS_MODULE="conf", OUTBOX=str(outbox), FRAMEWORK=framework).stderr
    assert "Ran 17 tests" in report
    assert "Warning" not in report
    assert not project.data.exists()
