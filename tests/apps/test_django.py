"""`graft.django`, in projects that run in their own processes, since Django's settings are global."""

import json
import signal
import sqlite3
from contextlib import closing

import psutil
import pytest

from tests.support.postgresql import postgresql  # noqa: F401

pytestmark = pytest.mark.slow

SETTINGS = """
    import json, os

    SECRET_KEY = "test"
    INSTALLED_APPS = ["accounts", "billing"]
    DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
    DATABASES = {"default": json.loads(os.environ["DATABASE"])}
"""
ACCOUNTS = """
    from django.db import models

    class Customer(models.Model):
        name = models.TextField()
"""
BILLING = """
    from django.db import models

    class Invoice(models.Model):
        customer = models.ForeignKey("accounts.Customer", models.CASCADE)
"""
# Like a signal handler, this imports the flows while Django is being set up.
BILLING_CONFIG = """
    from django.apps import AppConfig

    class Billing(AppConfig):
        name = "billing"

        def ready(self):
            from accounts.flows import onboard
"""
FLOWS = """
    import os

    import graft, graft.django
    from django.db import connection, transaction
    from graft import signal, task

    from .models import Customer

    app = graft.django.App("shop", release=os.environ.get("RELEASE"), drain=600, outbox=False)

    @task
    def create(name: str) -> int:
        with transaction.atomic():
            Customer.objects.create(name=name).invoice_set.create()
            return Customer.objects.count()

    @task
    async def acreate(name: str) -> int:
        await Customer.objects.acreate(name=name)
        return await Customer.objects.acount()

    @task
    def returns_awaitable(name: str):
        return acreate.function(name)

    @task
    def fail(name: str) -> None:
        with transaction.atomic():
            Customer.objects.create(name=name)
            raise ValueError(name)

    @task
    def version() -> str:
        return "v1"

    @app.flow
    async def mixed(count: int = 1) -> int:
        names = [str(number) for number in range(count)]
        async with graft.open_nursery() as nursery:
            nursery.start_soon(create.map, names)
            nursery.start_soon(acreate.map, names)
            nursery.start_soon(returns_awaitable.map, names)
        await fail.map(names, tolerate="100%")
        await graft.step("inline", lambda: Customer.objects.create(name="inline").pk)
        return await graft.step("count", lambda: Customer.objects.acount())

    @app.flow
    async def onboard() -> str:
        await create("before")
        await signal("go")
        await create("after")
        return await version()
"""
TESTS = """
    from django.db import transaction
    from django.test import TestCase, TransactionTestCase

    import graft
    from accounts.flows import app, mixed
    from accounts.models import Customer

    class Tests:
        def test_steps_and_the_test_see_the_same_rows(self):
            Customer.objects.create(name="from the test")
            with app.testing():
                self.assertEqual(mixed(4), 14)
            self.assertEqual(Customer.objects.count(), 14)

        async def test_async(self):
            await Customer.objects.acreate(name="from the test")
            async with app.testing():
                self.assertEqual(await graft.arun(mixed), 5)
            self.assertEqual(await Customer.objects.acount(), 5)

    class InTransaction(Tests, TestCase):
        pass

    class Committing(Tests, TransactionTestCase):
        def test_only_a_commit_starts_the_run(self):
            with app.testing():
                for id in ("rolled-back", "committed"):
                    with transaction.atomic():
                        Customer.objects.create(name=id)
                        transaction.on_commit(lambda: graft.start(mixed, id=id))
                        transaction.set_rollback(id == "rolled-back")
                self.assertEqual(graft.get_run("committed").result(), 5)
                with self.assertRaises(graft.errors.UnknownRun):
                    graft.get_run("rolled-back").status()
"""
SQLITE = {"ENGINE": "django.db.backends.sqlite3", "NAME": "real.db"}
SQLITE_FILE = SQLITE | {"TEST": {"NAME": "test.db"}, "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 600}}
MIGRATE = """
    import django, django.core.management
    django.setup()
    django.core.management.call_command("migrate", run_syncdb=True, verbosity=0)
"""


@pytest.fixture
def site(project):
    project.write("conf.py", SETTINGS)
    project.write("accounts/__init__.py", "")
    project.write("accounts/models.py", ACCOUNTS)
    project.write("accounts/flows.py", FLOWS)
    project.write("billing/__init__.py", "")
    project.write("billing/models.py", BILLING)
    project.write("billing/apps.py", BILLING_CONFIG)
    return project


@pytest.fixture
def database(request):
    if request.param != "postgresql":
        return {"memory": SQLITE, "file": SQLITE_FILE}[request.param]
    host = request.getfixturevalue("postgresql")
    return {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "graft", "HOST": host, "PORT": 5432}


def variables(database=SQLITE):
    return {"DJANGO_SETTINGS_MODULE": "conf", "DATABASE": json.dumps(database)}


def run_tests(site, tests, database=SQLITE):
    """Run a module with Django's test runner, and return its report."""
    site.write("accounts/tests.py", tests)
    code = "from django.core.management import execute_from_command_line as main; main(['', 'test', '--noinput'])"
    return site.python(code, **variables(database)).stderr


def real_names(site):
    with closing(sqlite3.connect(site.directory / "real.db")) as connection:
        return [name for (name,) in connection.execute("SELECT name FROM accounts_customer ORDER BY id")]


@pytest.mark.parametrize(
    "database",
    ["memory", pytest.param("file", marks=pytest.mark.release), pytest.param("postgresql", marks=pytest.mark.release)],
    indirect=True,
)
def test_steps_use_the_test_database(site, database):
    site.python(MIGRATE, **variables())
    report = run_tests(site, TESTS, database)
    assert "Ran 5 tests" in report
    assert "Warning" not in report
    assert real_names(site) == []
    assert not site.data.exists()


@pytest.mark.release
def test_a_step_that_outlives_its_test_does_not_write_into_the_next(site):
    tests = """
        import threading
        from django.test import TestCase

        import graft
        from accounts.flows import app
        from accounts.models import Customer

        started = threading.Event()
        finished = threading.Event()

        @graft.task
        def straggle():
            started.set()
            while app._presence.is_entered:
                finished.wait(0.01)
            finished.wait(0.3)
            Customer.objects.create(name="late")
            finished.set()

        @app.flow
        async def slow():
            await straggle()

        class Tests(TestCase):
            def test_1(self):
                with app.testing():
                    graft.start(slow)
                    started.wait()

            def test_2(self):
                self.assertTrue(finished.is_set())
                self.assertEqual(Customer.objects.count(), 0)
    """
    assert "Ran 2 tests" in run_tests(site, tests)


@pytest.mark.release
def test_pytest_django(site):
    pytest.importorskip("pytest_django")
    tests = """
        import pytest
        from accounts.flows import app, mixed
        from accounts.models import Customer

        @pytest.fixture(autouse=True)
        def worker():
            with app.testing():
                yield

        def test_rows(db):
            Customer.objects.create(name="from the test")
            assert mixed(2) == Customer.objects.count() == 8

        def test_committed_rows(transactional_db):
            assert mixed(2) == Customer.objects.count() == 7
    """
    site.write("test_shop.py", tests)
    done = site.python("import pytest, sys; sys.exit(pytest.main(['--basetemp=tmp']))", **variables())
    assert "2 passed" in done.stdout


@pytest.mark.release
def test_a_test_that_starts_a_run_outside_testing_is_refused(site):
    tests = """
        from django.test import TestCase

        import graft
        from accounts.flows import mixed

        class Tests(TestCase):
            def test_start(self):
                with self.assertRaisesRegex(graft.errors.UsageError, "test database is active"):
                    graft.start(mixed)
    """
    assert "Ran 1 test" in run_tests(site, tests)


@pytest.mark.parametrize(
    ("command", "settings", "expected"),
    [
        ("worker", "", "set DJANGO_SETTINGS_MODULE to the value in manage.py"),
        ("worker", "typo", "could not import the Django project typo"),
        ("check", "", "set DJANGO_SETTINGS_MODULE, and name the app"),
        ("check", "typo", "could not import the Django project typo"),
    ],
)
def test_missing_settings_are_explained(site, command, settings, expected):
    code, _, err = site.graft(command, "accounts.flows:app", DJANGO_SETTINGS_MODULE=settings)
    assert code == 2
    assert expected in " ".join(err.split())
    assert "Traceback" not in err


@pytest.mark.release
@pytest.mark.unforked
def test_child_processes_set_up_django_and_close_their_connections(site):
    site.python(MIGRATE, **variables())
    worker = site.worker("accounts.flows:app", "--processes", "2", **variables(SQLITE | {"CONN_MAX_AGE": None}))
    assert site.python("import graft; print(graft.run('mixed', {'count': 2}))").stdout == "7\n"
    descendants = psutil.Process(worker.pid).children(recursive=True)
    children = [process for process in descendants if "graft.apps.children" in process.cmdline()]
    assert len(children) == 2
    assert not [file for child in children for file in child.open_files() if file.path.endswith("real.db")]


@pytest.mark.release
def test_a_waiting_run_continues_with_all_models_of_the_next_release(site):
    site.python(MIGRATE, **variables())
    first = site.worker("accounts.flows:app", RELEASE="1", **variables())
    assert site.graft("run", "onboard", "--id", "old")[0] == 3
    first.send(signal.SIGTERM)
    assert first.end() == 0

    site.write("accounts/models.py", ACCOUNTS + '    CURRENCY = "EUR"\n')
    site.write("billing/models.py", BILLING + "    from accounts.models import CURRENCY\n")
    site.write("accounts/flows.py", FLOWS.replace("v1", "v2"))
    code, out, err = site.graft("check", "accounts.flows:app", "--live", RELEASE="2", **variables())
    assert code == 0, out + err
    site.worker("accounts.flows:app", RELEASE="2", **variables())
    done = site.python("import graft; run = graft.get_run('old'); run.signal('go'); print(run.result())")
    assert done.stdout == "v2\n"
    assert real_names(site) == ["before", "after"]


@pytest.mark.release
@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
def test_no_connection_outlives_its_step_so_a_database_restart_fails_none(site, database):
    persistent = database | {"CONN_MAX_AGE": None, "OPTIONS": {"application_name": "steps"}}
    site.python(MIGRATE, **variables(database))
    site.python(
        f"""
        import gc, time, django, psycopg
        gc.disable()  # The collector would hide a connection that nobody closes.
        django.setup()
        from accounts.flows import app, mixed

        admin = psycopg.connect(host={database["HOST"]!r}, port=5432, user="graft", dbname="postgres", autocommit=True)
        STEPS = "FROM pg_stat_activity WHERE application_name = 'steps'"
        with app:
            assert mixed(15) == 46
            deadline = time.monotonic() + 60
            while admin.execute(f"SELECT pid {{STEPS}}").fetchall():  # A backend exits after its client has closed.
                assert time.monotonic() < deadline, "connections are still open"
            admin.execute(f"SELECT pg_terminate_backend(pid) {{STEPS}}")
            assert mixed() == 50
        """,
        **variables(persistent),
    )
