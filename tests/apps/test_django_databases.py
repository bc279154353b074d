"""The outbox of a Django project: the default, several databases, and the setting that its relay needs on SQLite."""

import json

import pytest

from tests.support.postgresql import postgresql  # noqa: F401

pytestmark = pytest.mark.slow

SETTINGS = """
    import json, os

    SECRET_KEY = "test"
    INSTALLED_APPS = ["graft.django"]
    SQLITE = {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 600}}
    DATABASES = {alias: SQLITE | {"NAME": f"{alias}.db"} for alias in ("default", "orders", "stock")}
    globals().update(json.loads(os.environ["OVERRIDES"]))
"""
JOBS = """
    import graft.django
    from django.conf import settings

    app = graft.django.App("site", **({"outbox": settings.OUTBOX} if hasattr(settings, "OUTBOX") else {}))

    @app.task
    def echo(value):
        return value
"""
SET_UP = """
    import django
    django.setup()
    from contextlib import suppress
    from django.core.management import call_command
    from django.db import connection, connections, transaction
    from django.db.transaction import atomic
"""
# This tries every nesting of three blocks on three databases and four on two, with every set of them rolling back. The
# oracle is a row that each database gets next to the `enqueue`, read just after the outbox's transaction has ended.
NESTINGS = """
    import itertools
    from jobs import echo

    def query(alias, statement, *values):
        with connections[alias].cursor() as cursor:
            cursor.execute(statement, values)
            return cursor.description and cursor.fetchall()

    def nest(id, blocks, expected):
        if not blocks:
            for alias in connections:
                query(alias, "INSERT INTO marks VALUES (%s)", id)
            echo.using(id=id).enqueue(1)
            return
        (alias, fails), *inner = blocks
        with suppress(KeyError), atomic(alias):
            nest(id, inner, expected)
            if fails:
                raise KeyError
        if alias == "default" and not connection.in_atomic_block:
            expected.append(all(query(other, "SELECT 1 FROM marks WHERE id = %s", id) for other in connections))

    call_command("migrate", verbosity=0)
    for alias in connections:
        query(alias, "CREATE TABLE marks (id TEXT)")
    choices = list(itertools.product(connections, (False, True)))
    nestings = [blocks for depth in range(1, 5) for blocks in itertools.product(choices, repeat=depth)]
    for number, blocks in enumerate(nestings):
        if "default" in dict(blocks) and (len(blocks) < 4 or "stock" not in dict(blocks)):
            expected = []
            nest(f"run-{number}", blocks, expected)
            rows = query("default", "SELECT 1 FROM graft_outbox WHERE run_id = %s", f"run-{number}")
            assert [bool(rows)] == expected, blocks
"""
EDGE_CASES = """
    from asgiref.sync import async_to_sync
    from jobs import echo

    def enqueue(id):
        return echo.using(id=id).enqueue(1)

    call_command("migrate", verbosity=0)
    with atomic():
        enqueue("before")
        with suppress(ZeroDivisionError), atomic("orders"):
            transaction.on_commit(lambda: 1 / 0, "orders")
            enqueue("after-a-failing-callback")
        with atomic("orders"):
            savepoint = transaction.savepoint()
            enqueue("manual-savepoint")
            transaction.savepoint_rollback(savepoint)
        with atomic("orders"):
            enqueue("closed")
            connections["orders"].close()
        with suppress(KeyError), atomic("orders"):
            async def aenqueue():
                await echo.using(alias="async").aenqueue(1)
            async_to_sync(aenqueue)()
            echo.using(id="before", connection=connection).enqueue(1)
            raise KeyError
    assert "commit" not in vars(connection)

    transaction.set_autocommit(False)
    for id in ("manual-commit", "manual-rollback"):
        with atomic("orders"):
            enqueue(id)
            transaction.set_rollback(id == "manual-rollback", "orders")
    transaction.commit()
    transaction.set_autocommit(True)
    print(*(id for id, in connection.cursor().execute("SELECT run_id FROM graft_outbox ORDER BY id")))
"""
OUTSIDE = """
    from jobs import echo

    call_command("migrate", verbosity=0)
    for _ in range(2):
        with atomic("orders"), atomic():
            echo.enqueue(1)
        with atomic("orders"):
            echo.using(connection=connection).enqueue(1)
        with atomic("orders"), suppress(KeyError), atomic():
            echo.enqueue("rolled back")
            raise KeyError
    transaction.set_autocommit(False, "stock")
    with atomic():
        echo.enqueue(1)
"""
PORTABLE = """
    from importlib import import_module
    from importlib.util import find_spec

    @import_module("django.tasks" if find_spec("django.tasks") else "django_tasks").task
    def send(user_id):
        pass
"""
# Each line that should get a warning ends with a comment, which is a part of that warning.
CALL_SITES = """
    from asgiref.sync import async_to_sync
    from jobs import app, echo
    from portable import send

    @app.task
    def greet(name="you"):
        pass

    async def enqueue():
        await send.aenqueue(1)  # start of `portable.send` commits
        await send.aenqueue()  # `portable.send` does not take

    call_command("migrate", verbosity=0)
    for _ in range(2):
        with atomic("orders"), atomic():
            send.enqueue(1)  # start of `portable.send` commits
            send.enqueue(2)  # start of `portable.send` commits
        with atomic():
            assert send.enqueue(usr_id=1).status == "READY"  # `portable.send` does not take
        with atomic("orders"), atomic():
            async_to_sync(enqueue)()
    with app.testing():
        greet.using(id="a", delay="1h").enqueue("Ann")
        with atomic("orders"):
            greet.using(id="a").enqueue()  # omits an argument
"""
OWN_TRANSACTION = """
    from unittest import TestCase
    from asgiref.sync import async_to_sync
    from graft.errors import UnknownRun, UsageError
    from graft.sdk import handles
    from jobs import app, echo

    handles.RELAY_SECONDS = 0
    raises = TestCase().assertRaisesRegex
    call_command("migrate", verbosity=0)
    with atomic():
        runs = [echo.enqueue(1), echo.using(alias="latest").enqueue(1)]
        for run in runs:
            for cancel in (app.cancel, async_to_sync(app.acancel)):
                raises(UsageError, "enqueued in this transaction", cancel, run.id, missing_ok=True)
    with atomic():
        raises(UsageError, "holds SQLite's write lock", app.cancel, runs[0].id)
    raises(UnknownRun, "has not arrived", app.cancel, runs[0].id)
"""
MANUAL_SAVEPOINTS = """
    from jobs import app, echo

    call_command("migrate", verbosity=0)
    with app.testing(record=True):
        for alias in ("default", "orders"):
            with atomic(), atomic("orders"):
                savepoint = transaction.savepoint(alias)
                echo.enqueue(alias)
                transaction.savepoint_rollback(savepoint, alias)
        print(*(call.params["value"] for call in app.enqueued()))
"""
TESTS = """
    from contextlib import suppress
    from django.db.transaction import atomic, set_rollback
    from django.test import TestCase, TransactionTestCase
    from graft.errors import UsageError
    from jobs import app, echo

    class Tests:
        databases = "__all__"

        def test_a_rollback_inside_the_transaction(self):
            with app.testing():
                with atomic():
                    with suppress(KeyError), atomic("orders"):
                        dropped = echo.enqueue("rolled back")
                        raise KeyError
                    with atomic("orders"):
                        kept = echo.enqueue("committed")
                self.assertEqual(kept.result(), "committed")
                self.assertEqual([run.run_id for run in app.runs()], [kept.id])
                self.assertRaises(UsageError, dropped.result)

        def test_a_rollback_outside_it_is_too_late_as_in_production(self):
            with app.testing():
                with suppress(KeyError), atomic("orders"):
                    with atomic():
                        run = echo.enqueue(1)
                    raise KeyError
                self.assertEqual(run.result(), 1)

        def test_recording(self):
            with app.testing(record=True):
                with atomic():
                    for id in ("rolled-back", "committed"):
                        with atomic("orders"):
                            echo.enqueue(id)
                            set_rollback(id == "rolled-back", "orders")
                self.assertEqual([call.params for call in app.enqueued()], [{"value": "committed"}])

    class InTransaction(Tests, TestCase):
        pass

    class Committing(Tests, TransactionTestCase):
        pass
"""
SIMULATED = """
    from contextlib import suppress
    from django.db.transaction import atomic

    @app.task
    def forbidden() -> None:
        raise AssertionError("it was rolled back")

    @app.task
    def order() -> None:
        with atomic():
            with suppress(KeyError), atomic("orders"):
                forbidden.using(id="forbidden").enqueue()
                raise KeyError
            with atomic("orders"):
                echo.using(id="confirmed").enqueue(1)
"""
COMMIT_AND_DIE = """
    import os
    from jobs import echo

    call_command("migrate", verbosity=0)
    with atomic():
        transaction.on_commit(lambda: os._exit(0))
        echo.using(alias="first").enqueue("a\\0")
"""
PLAIN = {"ENGINE": "django.db.backends.sqlite3", "NAME": "plain.db"}
EXCLUSIVE = PLAIN | {"OPTIONS": {"transaction_mode": "exclusive"}}


@pytest.fixture
def site(project):
    project.write("conf.py", SETTINGS)
    project.write("jobs.py", JOBS)
    return project


def variables(**settings):
    return {"DJANGO_SETTINGS_MODULE": "conf", "OVERRIDES": json.dumps(settings)}


@pytest.mark.parametrize("vendor", ["sqlite", pytest.param("postgresql", marks=pytest.mark.release)])
def test_a_row_commits_unless_a_block_around_it_has_rolled_back(site, vendor, request):
    databases = dict.fromkeys(("default", "orders", "stock"), EXCLUSIVE | {"NAME": ":memory:"})
    if vendor == "postgresql":
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "graft", "PORT": 5432}
        databases["default"] = database | {"HOST": request.getfixturevalue("postgresql")}
    site.python(SET_UP + NESTINGS, **variables(DATABASES=databases))


@pytest.mark.parametrize("vendor", ["sqlite", "postgresql"])
def test_by_default_a_start_survives_its_process(site, vendor, request):
    database = EXCLUSIVE
    if vendor == "postgresql":
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": "template1", "USER": "graft", "PORT": 5432}
        database["HOST"] = request.getfixturevalue("postgresql")
    settings = variables(DATABASES={"default": database})
    site.python(SET_UP + COMMIT_AND_DIE, **settings)
    site.worker("jobs:app", **settings)
    program = "    import graft, jobs\n    assert graft.get_run(alias='first').result() == 'a\\0'"
    site.python(SET_UP + program, **settings)


def test_a_lookup_does_not_wait_for_a_relay_that_it_locks_out(site):
    program = """
    import graft, jobs, pytest
    call_command("migrate", verbosity=0)
    with atomic():
        jobs.echo.using(alias="a").enqueue(1)
    with atomic(), pytest.raises(graft.errors.UnknownRun, match="holds SQLite's write lock"):
        graft.get_run(alias="a")
    """
    site.python(SET_UP + program, **variables(DATABASES={"default": EXCLUSIVE}))


@pytest.mark.parametrize(
    ("settings", "remedy"),
    [
        ({"INSTALLED_APPS": []}, "INSTALLED_APPS"),
        ({}, "manage.py migrate"),
        ({"DATABASES": {"default": PLAIN}}, "transaction_mode"),
        ({"DATABASES": {"default": {}, "orders": PLAIN}}, "PostgreSQL or SQLite"),
    ],
)
@pytest.mark.release
def test_without_the_default_outbox_commands_stop_and_requests_do_not(site, settings, remedy):
    for command in ("check", "worker"):
        code, _, err = site.graft(command, "jobs:app", **variables(**settings))
        assert (code, remedy in err, "outbox=False" in err, "Traceback" in err) == (2, True, True, False)
    program = """
    from jobs import echo, graft

    with atomic("default" if connection.vendor == "sqlite" else "orders"):
        run = echo.enqueue(1)
    assert graft.get_run(run.id).id == run.id
    """
    site.python(SET_UP + program, **variables(**settings))


@pytest.mark.parametrize(
    "settings",
    [
        {"INSTALLED_APPS": [], "OUTBOX": False},
        {"INSTALLED_APPS": [], "DATABASES": {}},
        {"DATABASES": {"default": EXCLUSIVE | {"NAME": "unreachable/site.db"}}},
    ],
)
@pytest.mark.release
def test_a_check_needs_no_outbox_that_is_declined_useless_or_unreachable(site, settings):
    code, _, err = site.graft("check", "jobs:app", **variables(**settings))
    assert code == 0, err


def test_other_ways_to_end_a_transaction(site):
    done = site.python(SET_UP + EDGE_CASES, **variables())
    assert (done.stdout, done.stderr) == ("before after-a-failing-callback manual-commit\n", "")


def test_a_transaction_that_outlasts_the_outboxs_warns_once_for_each_call_site(site):
    warnings = site.python(SET_UP + OUTSIDE, **variables()).stderr.splitlines()
    assert len(warnings) == 3
    assert all(warning.startswith("<string>:") and "`echo`" in warning for warning in warnings)
    assert ["'orders'" in warning for warning in warnings] == [True, True, False]


def test_warnings_name_the_users_line_and_task(site):
    site.write("portable.py", PORTABLE)
    tasks = {"default": {"BACKEND": "graft.django.Backend", "OPTIONS": {"app": "jobs.app"}}}
    program = SET_UP + CALL_SITES
    warnings = site.python(program, **variables(TASKS=tasks)).stderr.splitlines()
    lines = enumerate(program.splitlines(), 1)
    expected = [(f"<string>:{number}: ", line.partition("# ")[2]) for number, line in lines if "# " in line]
    for site_prefix, text in expected:
        assert sum(warning.startswith(site_prefix) and text in warning for warning in warnings) == 1, warnings
    # The call that lacks its argument is inside the other database's transaction too.
    assert len(warnings) == len(expected) + 1


def test_cancelling_a_start_of_the_open_transaction_fails_at_once(site):
    site.python(SET_UP + OWN_TRANSACTION, **variables())


@pytest.mark.parametrize(("outbox", "started"), [(True, "orders\n"), (False, "default orders\n")])
def test_a_manual_savepoint_discards_only_a_row_of_its_database(site, outbox, started):
    assert site.python(SET_UP + MANUAL_SAVEPOINTS, **variables(OUTBOX=outbox)).stdout == started


def test_the_hint_for_a_missing_table_is_to_install_and_migrate(site):
    program = """
    from jobs import echo

    try:
        echo.using(connection=connections["orders"]).enqueue(1)
    except Exception as error:
        print(error.hint)
    """
    hint = site.python(SET_UP + program, **variables(INSTALLED_APPS=[], OUTBOX="orders")).stdout
    assert '"graft.django" to INSTALLED_APPS, and run `manage.py migrate --database orders`' in hint


def test_under_the_test_runner(site):
    site.write("tests_of_site.py", TESTS)
    report = site.python(SET_UP + "    call_command('test', 'tests_of_site')", **variables()).stderr
    assert "Ran 6 tests" in report
    assert report.count("even if that rolls back") == 1


@pytest.mark.release
def test_in_a_simulation(site):
    site.write("jobs.py", JOBS + SIMULATED)
    code, out, err = site.graft("sim", "jobs:app.order", "--real", "--seeds", "1", **variables())
    assert code == 0, out + err


def test_when_played(site):
    site.write("jobs.py", JOBS + SIMULATED)
    program = "    from graft.testing import play\n    from jobs import order\n    print(play(order, real=True).others)"
    output = site.python(SET_UP + program, **variables()).stdout
    assert "confirmed" in output
    assert "forbidden" not in output


@pytest.mark.parametrize(
    ("settings", "alias"),
    [
        ({"DATABASES": {"default": PLAIN}}, "default"),
        ({"DATABASES": {"default": EXCLUSIVE, "jobs": PLAIN}, "ROOT_URLCONF": "urls", "OUTBOX": "jobs"}, "jobs"),
        ({"DATABASES": {"default": EXCLUSIVE, "other": PLAIN}, "ROOT_URLCONF": "urls"}, None),
        ({"DATABASES": {"default": PLAIN, "jobs": EXCLUSIVE}, "OUTBOX": "jobs"}, None),
        ({"DATABASES": {"default": PLAIN}, "ROOT_URLCONF": "urls", "OUTBOX": False}, None),
    ],
)
@pytest.mark.release
def test_a_system_check_names_the_setting_for_sqlite(site, settings, alias):
    site.write("urls.py", "import jobs\nurlpatterns = []")
    report = site.python(SET_UP + "    call_command('check')", **variables(**settings)).stderr
    if alias is None:
        assert report == ""
    else:
        assert report.count("graft.W001") == 1
        assert f'"transaction_mode": "IMMEDIATE"}} to DATABASES[{alias!r}]' in report


@pytest.mark.release
def test_a_worker_names_that_setting_too(site):
    settings = {"DATABASES": {"default": PLAIN}, "OUTBOX": True}
    assert site.worker("jobs:app", **variables(**settings)).err.count("transaction_mode") == 1
    silenced = variables(**settings, SILENCED_SYSTEM_CHECKS=["graft.W001"])
    assert "transaction_mode" not in site.graft("check", "jobs:app", **silenced)[2]
