"""A rollout and a rollback of background tasks in a Django project, with real processes and through both interfaces."""

import json
import signal
from importlib.util import find_spec

import pytest

from tests.support.matrices import release_except
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

SETTINGS = """
    INSTALLED_APPS = ["graft.django", "mail"]
    DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}}
    DATABASES["default"]["OPTIONS"] = {"timeout": 600, "transaction_mode": "IMMEDIATE"}
    OPTIONS = {"app": "jobs.app", "retry": {"attempts": 2, "initial": "1ms"}}
    TASKS = {"default": {"BACKEND": "graft.django.Backend", "OPTIONS": OPTIONS}}
"""
JOBS = """
    import os, graft.django

    app = graft.django.App("site", discover=True, outbox=True, release=os.environ["RELEASE"] or None)
"""
OLD = """
@task
def export(n): ...
"""
NEW = """
@task
def export(n, kind="csv"): ...

@task
def invoice(n): ...
"""
CALLER = """
    import django
    django.setup()
    from django.db import transaction
    from mail.tasks import export, invoice

    print(invoice.enqueue(1).id, export.enqueue(1, kind="pdf").id)
    with transaction.atomic():
        print(invoice.enqueue(2).id, export.enqueue(2, kind="pdf").id)
"""
IMPORTS = {
    "app.task": "from jobs import app\ntask = app.task",
    "django_tasks": "from django_tasks import task",
    "django.tasks": "from django.tasks import task",
}
CASES = [
    (interface, is_named, options)
    for interface in ("django_tasks", "django.tasks", "app.task")
    for is_named, options in [(False, ()), (True, ()), (True, ("--processes", "1"))]
]


@pytest.fixture
def site(project):
    project.write("conf.py", SETTINGS)
    project.write("jobs.py", JOBS)
    project.write("mail/__init__.py", "")
    return project


def variables(release=""):
    return {"DJANGO_SETTINGS_MODULE": "conf", "RELEASE": release}


@pytest.mark.parametrize(("interface", "is_named", "options"), release_except(CASES, in_ci=[0]))
@pytest.mark.release
def test_the_jobs_of_a_newer_release_wait_for_it(site, interface, is_named, options):
    if interface == "django.tasks" and not find_spec(interface):
        pytest.skip("needs Django 6")

    def ship(release, code):
        site.write("mail/tasks.py", IMPORTS[interface] + code)
        return variables(release if is_named else "")

    def stop(worker):
        worker.send(signal.SIGTERM)
        worker.end()

    stop(site.worker("jobs:app", **ship("1", OLD)))
    run_ids = site.python(CALLER, **ship("2", NEW)).stdout.split()
    assert site.graft("check", "jobs:app", "--live", **ship("2", NEW))[0] == 0

    code, out, err = site.graft("check", "jobs:app", "--live", "--json", **ship("1", OLD))
    assert code == 1, err
    problems = json.loads(out.splitlines()[-1])["problems"]
    assert [problem["runs"] for problem in problems] == [[run_id] for run_id in run_ids]
    assert [problem["message"].startswith("in the outbox") for problem in problems] == [False, False, True, True]

    worker = site.worker("jobs:app", *options, **ship("1", OLD))
    until_sync(lambda: all(run_id in site.graft("inbox", "--json")[1] for run_id in run_ids[:2]))
    stop(worker)
    site.worker("jobs:app", *options, **ship("2", NEW))

    def statuses():
        return [json.loads(line)["status"] for line in site.graft("runs", "--json")[1].splitlines()]

    until_sync(lambda: statuses() == ["succeeded"] * len(run_ids))


@pytest.mark.release
def test_a_task_in_a_child_process_sees_its_errors(site):
    code = """
        from django_tasks import task

        @task(takes_context=True)
        def flaky(context):
            if context.attempt == 1:
                raise ValueError("first")
            return context.task_result.errors[0].traceback
    """
    site.write("mail/tasks.py", code)
    site.worker("jobs:app", "--processes", "1", **variables())
    caller = """
        import django, graft
        django.setup()
        from mail.tasks import flaky

        result = flaky.enqueue()
        graft.get_run(result.id).result()
        result.refresh()
        assert result.return_value == result.errors[0].traceback
        assert result.return_value.startswith("Traceback")
    """
    site.python(caller, **variables())


@pytest.mark.release
def test_the_check_warns_if_it_cannot_read_the_outbox(site):
    site.write("mail/tasks.py", IMPORTS["django_tasks"] + OLD)
    site.python("import django; django.setup(); from jobs import app\nwith app: pass", **variables())
    site.write("conf.py", SETTINGS.replace("site.db", "missing/site.db"))
    code, _, err = site.graft("check", "jobs:app", "--live", **variables())
    assert code == 0
    assert "the starts in the outbox were not checked" in err


@pytest.mark.release
def test_a_hint_names_the_modules_that_the_default_release_does_not_cover(site):
    program = """
        import django
        django.setup()
        from graft.django.task_targets import check_call
        from jobs import app

        print(app.release)
        call = dict(backend="default", queue="default", priority=0, run_after=None, enqueued_at=1, arguments="[[], {}]")
        for path in ("mail.tasks.send", "mail.tasks.sms.send", "tasks.send", "jobs.send", "mail.views.send"):
            try:
                check_call({"task": path, "call": call})
            except TypeError as error:
                print("App(release=" in str(error))
    """
    before, *hints = site.python(program, **variables()).stdout.split()
    assert hints == ["False"] * 4 + ["True"]
    site.write("tasks/sms.py", "")
    assert site.python(program, **variables()).stdout.split()[0] != before


def test_the_backend_imports_beside_the_renamed_exception_of_the_backport(project):
    program = """
        from django.conf import settings
        settings.configure()
        from django_tasks import exceptions
        from django_tasks.backends import base

        exceptions.InvalidTask = vars(exceptions).pop("InvalidTaskError", None) or exceptions.InvalidTask
        from graft.django import Backend
        from graft.django.frameworks import FRAMEWORKS

        assert FRAMEWORKS[-1].invalid_task is exceptions.InvalidTask
    """
    project.python(program)
